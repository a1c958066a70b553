# A node that starts empty and waits to be added to the cluster of n1, n2 and n3 on this machine:
#     bin/zraft-cli members add n5 --peer tcp://127.0.0.1:7205 --client tcp://127.0.0.1:7105
node: n5
data_dir: ../var/n5
cluster:
  n5: {client: "tcp://127.0.0.1:7105", peer: "tcp://127.0.0.1:7205"}
join: true
json: tcp://127.0.0.1:7305
election_timeout_ms: [150, 300]
heartbeat_ms: 50
snapshot: {entries: 10000, keep: 5000}
chaos: true
