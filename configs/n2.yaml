# Node 2 of 3 in a cluster on this machine: bin/zraft-cluster runs all nodes, bin/zraft-node only this one.
node: n2
data_dir: ../var/n2
cluster:
  n1: {client: "tcp://127.0.0.1:7101", peer: "tcp://127.0.0.1:7201"}
  n2: {client: "tcp://127.0.0.1:7102", peer: "tcp://127.0.0.1:7202"}
  n3: {client: "tcp://127.0.0.1:7103", peer: "tcp://127.0.0.1:7203"}
json: tcp://127.0.0.1:7302
election_timeout_ms: [150, 300]
heartbeat_ms: 50
snapshot: {entries: 10000, keep: 5000}
chaos: true
