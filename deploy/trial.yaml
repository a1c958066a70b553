# One node without authentication, for a trial in a container. The image has this file as /etc/zraft/trial.yaml.
# Publish its port on loopback only: see 'Try one node in Docker' in docs/guides/deployment.md.
node: trial
data_dir: /data/node
cluster:
  trial: {client: "127.0.0.1:7101", peer: "127.0.0.1:7201"}
# A published port arrives at the container's own address, not at its loopback.
bind: {client: "*:7101", peer: "127.0.0.1:7201"}
insecure: true
