# A node that starts empty and waits to be added to the cluster of n1, n2 and n3 on this machine:
#     bin/zraft-cli members add n4 --peer tcp://127.0.0.1:7204 --client tcp://127.0.0.1:7104
node: n4
data_dir: ../var/n4
cluster:
  n4: {client: "tcp://127.0.0.1:7104", peer: "tcp://127.0.0.1:7204"}
join: true
json: tcp://127.0.0.1:7304
election_timeout_ms: [150, 300]
heartbeat_ms: 50
snapshot: {entries: 10000, keep: 5000}
chaos: true
