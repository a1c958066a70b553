# Three nodes with authentication on one machine.
# To start them, see 'Run three nodes with Docker Compose' in docs/guides/deployment.md.
# Programs in containers of this file reach the nodes as tcp://n1:7101, tcp://n2:7101 and tcp://n3:7101.
# Give each its own credentials, and pass it `base64 <auth/shop.key | tr -d '\n'` as ZRAFT_CREDENTIALS_DATA:
#   zraft-cli auth add auth shop --role write --prefix shop/ && cp auth/clients node-keys
# For three machines, use one service file on each instead: docs/guides/deployment.md.
name: zraft
x-node: &node
  image: zraft
  pull_policy: never  # n1 builds it; an image of this name in a registry is not ours
  configs: [{source: node, target: /etc/zraft/node.yaml}]
  # Sets ZRAFT_CLUSTER_KEY_DATA. If the caller had to, one `up` without it would recreate all nodes without their key.
  env_file: auth/node.env
  restart: unless-stopped  # unlike on-failure, this also starts the nodes after a reboot
  stop_grace_period: 30s
  ulimits: {nofile: 65536}  # after `error setting rlimit`, lower this to the engine's own limit
  healthcheck:
    test: python3 -I -c "import urllib.request; urllib.request.urlopen('http://127.0.0.1:7401/readyz', timeout=5)"
    interval: 10s

services:
  n1:
    <<: *node
    # Only one service builds the image, because parallel builds of one tag conflict.
    build: {context: .., dockerfile: deploy/Containerfile}
    hostname: n1
    environment: {ZRAFT_NODE: n1}
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["n1:/data", "./node-keys:/auth:ro"]
  n2:
    <<: *node
    hostname: n2
    environment: {ZRAFT_NODE: n2}
    ports: ["127.0.0.1:7102:7101"]
    volumes: ["n2:/data", "./node-keys:/auth:ro"]
  n3:
    <<: *node
    hostname: n3
    environment: {ZRAFT_NODE: n3}
    ports: ["127.0.0.1:7103:7101"]
    volumes: ["n3:/data", "./node-keys:/auth:ro"]

volumes: {n1: {}, n2: {}, n3: {}}

configs:
  node:
    content: |
      data_dir: /data/node
      auth_dir: /auth
      http: "*:7401"
      bind: {client: "*:7101", peer: "*:7201"}
      cluster:
        n1: {client: "n1:7101", peer: "n1:7201"}
        n2: {client: "n2:7101", peer: "n2:7201"}
        n3: {client: "n3:7101", peer: "n3:7201"}
