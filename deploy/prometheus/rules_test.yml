# Run by `promtool test rules deploy/prometheus/rules_test.yml`: each alert fires for its fault, and not without it.
rule_files: [rules.yml]
evaluation_interval: 5s
tests:
  - name: no node knows a leader
    interval: 5s
    input_series:
      - series: 'zraft_has_leader{job="zraft", instance="n1"}'
        values: '1 0x20'
      - series: 'zraft_has_leader{job="zraft", instance="n2"}'
        values: '1 0x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: ZraftNoLeader
        exp_alerts: &no-leader
          - exp_labels: {severity: critical, job: zraft}
            exp_annotations:
              summary: "No zraft node of zraft knows a leader: reads and writes fail."
  - name: all nodes are down
    interval: 5s
    input_series:
      - series: 'up{job="zraft", instance="n1"}'
        values: '0x20'
      - series: 'up{job="zraft", instance="n2"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: ZraftNoLeader
        exp_alerts: *no-leader
  - name: one node is cut off
    interval: 5s
    input_series:
      - series: 'zraft_has_leader{job="zraft", instance="n1"}'
        values: '0x20'
      - series: 'zraft_has_leader{job="zraft", instance="n2"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: ZraftNoLeader
        exp_alerts: []
  - name: a node is down
    interval: 15s
    input_series:
      - series: 'up{job="zraft", instance="n1"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: ZraftNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "n1 is down: the cluster tolerates fewer failures."
  - name: a node is restarted
    interval: 15s
    input_series:
      - series: 'up{job="zraft", instance="n1"}'
        values: '1 0 0 0 1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: ZraftNodeDown
        exp_alerts: []
  - name: a member does not catch up
    interval: 15s
    input_series:
      - series: 'zraft_peer_lag_seconds{job="zraft", instance="n1", peer="n2"}'
        values: '30x40'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, peer: n2}
            exp_annotations:
              summary: "A member has been far behind for 5 minutes: n1 n2"
  - name: of two members that lag, one is down
    interval: 1m
    input_series:
      - series: 'zraft_peer_lag_seconds{job="zraft", instance="n1", peer="n2"}'
        values: '30+60x8'
      - series: 'zraft_peer_active{job="zraft", instance="n1", peer="n2"}'
        values: '0x8'
      - series: 'zraft_peer_lag_seconds{job="zraft", instance="n1", peer="n3"}'
        values: '30x8'
      - series: 'zraft_peer_active{job="zraft", instance="n1", peer="n3"}'
        values: '1x8'
    alert_rule_test:
      - eval_time: 7m
        alertname: ZraftMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, peer: n3}
            exp_annotations:
              summary: "A member has been far behind for 5 minutes: n1 n3"
  - name: a member catches up
    interval: 15s
    input_series:
      - series: 'zraft_peer_lag_seconds{job="zraft", instance="n1", peer="n2"}'
        values: '30x10 0x30'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftMemberBehind
        exp_alerts: []
  - name: the disk is full
    interval: 5s
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="disk_full"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: ZraftDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: zraft, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is full: it stores nothing and cannot lead."
  - name: one disk is nearly full, and a snapshot failed on another
    interval: 15s
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="disk_space_low"}'
        values: '1x20'
      - series: 'zraft_problem{job="zraft", instance="n2", problem="disk_space_low"}'
        values: '0x20'
      - series: 'zraft_problem{job="zraft", instance="n2", problem="snapshot_failed"}'
        values: '1x20'
      - series: 'zraft_problem{job="zraft", instance="n3", problem="disk_space_low"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftDiskSpaceLow
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "n1 is low on disk space, or could not save a snapshot."
          - exp_labels: {severity: warning, job: zraft, instance: n2}
            exp_annotations:
              summary: "n2 is low on disk space, or could not save a snapshot."
  - name: a node has made a safety stop
    interval: 5s
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="safety_stop"}'
        values: '1x20'
      - series: 'zraft_problem{job="zraft", instance="n2", problem="safety_stop"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 1m
        alertname: ZraftSafetyStop
        exp_alerts:
          - exp_labels: {severity: critical, job: zraft, instance: n1}
            exp_annotations:
              summary: >-
                n1 contradicts its cluster, and may hold the only copy of acknowledged writes: keep them
                with `zraft-cli salvage`, or give them up with `zraft-cli members replace`.
  - name: the disk has room
    interval: 5s
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="disk_full"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: ZraftDiskFull
        exp_alerts: []
  - name: each tenth write takes long
    interval: 15s
    input_series:
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="0.1"}'
        values: '0+90x60'
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="1"}'
        values: '0+100x60'
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 12m
        alertname: ZraftDiskSlow
        exp_alerts: &slow-disk
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "The p99 fsync latency of n1 exceeds 0.1 s, or its disk hangs."
  - name: the disk does not answer
    interval: 15s
    input_series:
      - series: 'zraft_disk_busy{job="zraft", instance="n1"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftDiskSlow
        exp_alerts: *slow-disk
  - name: the disk is busy now and then
    interval: 15s
    input_series:
      - series: 'zraft_disk_busy{job="zraft", instance="n1"}'
        values: '1x9 0 1x9 0 1x9 0 1x9'
    alert_rule_test:
      - eval_time: 9m
        alertname: ZraftDiskSlow
        exp_alerts: []
  - name: no write takes long
    interval: 15s
    input_series:
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="0.1"}'
        values: '0+100x60'
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="1"}'
        values: '0+100x60'
      - series: 'zraft_fsync_duration_seconds_bucket{job="zraft", instance="n1", le="+Inf"}'
        values: '0+100x60'
    alert_rule_test:
      - eval_time: 12m
        alertname: ZraftDiskSlow
        exp_alerts: []
  - name: leaders change all the time
    interval: 15s
    input_series:
      - series: 'zraft_leader_changes_total{job="zraft", instance="n1"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 14m
        alertname: ZraftLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft}
            exp_annotations:
              summary: "More than 5 leader changes in 15 minutes: machines or links are overloaded."
  - name: a rolling restart
    interval: 15s
    input_series:
      - series: 'zraft_leader_changes_total{job="zraft", instance="n1"}'
        values: '1x10 2x10 3x10 4x30'
    alert_rule_test:
      - eval_time: 14m
        alertname: ZraftLeaderChanges
        exp_alerts: []
  - name: there are hardly any files left
    interval: 15s
    input_series:
      - series: 'process_open_fds{job="zraft", instance="n1"}'
        values: '950x20'
      - series: 'process_max_fds{job="zraft", instance="n1"}'
        values: '1000x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftOpenFiles
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "n1 is running out of file descriptors."
  - name: there are files left
    interval: 15s
    input_series:
      - series: 'process_open_fds{job="zraft", instance="n1"}'
        values: '500x20'
      - series: 'process_max_fds{job="zraft", instance="n1"}'
        values: '1000x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftOpenFiles
        exp_alerts: []
  - name: an actor stalls and recovers
    interval: 15s
    input_series:
      - series: 'zraft_actor_stalled{job="zraft", instance="n1", actor="applier"}'
        values: '1x10 0x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftActorStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, actor: applier}
            exp_annotations:
              summary: "The applier actor of n1 makes no progress."
      - eval_time: 4m
        alertname: ZraftActorStalled
        exp_alerts: []
  - name: a node lags, and later diverges
    interval: 15s
    input_series:
      - series: 'zraft_state_index{job="zraft", instance="n1", cluster_id="c", at="minute"}'
        values: '100x3 200x3 300x3 400x7'
      - series: 'zraft_state_hash{job="zraft", instance="n1", cluster_id="c", at="minute"}'
        values: '11x3 22x3 33x3 44x7'
      - series: 'zraft_state_index{job="zraft", instance="n2", cluster_id="c", at="minute"}'
        values: '100x4 200x3 300x10'
      - series: 'zraft_state_hash{job="zraft", instance="n2", cluster_id="c", at="minute"}'
        values: '11x4 22x3 99x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftDiverged
        exp_alerts: []
      - eval_time: 5m
        alertname: ZraftDiverged
        exp_alerts:
          - exp_labels: {severity: critical, job: zraft, cluster_id: c}
            exp_annotations:
              summary: "Nodes of zraft have different data at the same log index."
  - name: a store has no quota, then a large one, then one that it nearly fills
    interval: 1m
    input_series:
      - series: 'zraft_store_bytes{job="zraft", instance="n1"}'
        values: '90x8'
      - series: 'zraft_quota_bytes{job="zraft", instance="n1"}'
        values: '0x2 120x2 100x2'
    alert_rule_test:
      - eval_time: 2m
        alertname: ZraftQuotaNearlyFull
        exp_alerts: []
      - eval_time: 5m
        alertname: ZraftQuotaNearlyFull
        exp_alerts: []
      - eval_time: 8m
        alertname: ZraftQuotaNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft}
            exp_annotations:
              summary: "The store of zraft uses 90% of its quota: run `zraft-cli health`."
  - name: a node reports problems with and without an alert of their own
    interval: 1m
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="damaged"}'
        values: '1x8'
      - series: 'zraft_problem{job="zraft", instance="n1", problem="behind"}'
        values: '1x8'
      - series: 'zraft_problem{job="zraft", instance="n1", problem="loading"}'
        values: '1 0x7'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, problem: damaged}
            exp_annotations:
              summary: "n1 has the problem damaged: run `zraft-cli health`."
      - eval_time: 6m
        alertname: ZraftMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "A member has been far behind for 5 minutes: n1 "
  - name: one member lacks a few large entries, and another keeps up with many small ones
    interval: 1m
    input_series:
      - series: 'zraft_problem{job="zraft", instance="n1", problem="behind"}'
        values: '0x8'
      - series: 'zraft_peer_lag_seconds{job="zraft", instance="n1", peer="n2"}'
        values: '30x8'
      - series: 'zraft_peer_lag_entries{job="zraft", instance="n1", peer="n3"}'
        values: '20000x8'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, peer: n2}
            exp_annotations:
              summary: "A member has been far behind for 5 minutes: n1 n2"
  - name: n1 crashes every other minute for a while, and n2 is upgraded, rolled back and upgraded
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="zraft", instance="n1"}'
        values: '7 stale 113 stale 229 stale 347 stale 461x60'
      - series: 'process_start_time_seconds{job="zraft", instance="n2"}'
        values: '7 53 113 173x65'
    alert_rule_test:
      - eval_time: 7m
        alertname: ZraftNodeRestarting
        exp_alerts: []
      - eval_time: 9m
        alertname: ZraftNodeRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "n1 has restarted more than 3 times in an hour: read its log."
      - eval_time: 62m
        alertname: ZraftNodeRestarting
        exp_alerts: []
  - name: the leader does not hear from a member, which is running, then down, then loading its data, then back
    interval: 1m
    input_series:
      - series: 'up{job="zraft", instance="a1"}'
        values: '1x20'
      - series: 'up{job="zraft", instance="a2"}'
        values: '1x4 0x4 1x10'
      - series: 'zraft_peer_active{job="zraft", instance="a1", peer="n2"}'
        values: '0x14 1x5'
      - series: 'zraft_info{job="zraft", instance="a2", node="n2", role="recovering"}'
        values: '_x10 1x4 stale'
    alert_rule_test:
      - eval_time: 1m
        alertname: ZraftMemberCutOff
        exp_alerts: []
      - eval_time: 4m
        alertname: ZraftMemberCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, peer: n2}
            exp_annotations:
              summary: "n2 has no working connection to the leader: the cluster tolerates fewer failures."
      - eval_time: 9m
        alertname: ZraftMemberCutOff
        exp_alerts: []
      - eval_time: 14m
        alertname: ZraftMemberCutOff
        exp_alerts: []
      - eval_time: 19m
        alertname: ZraftMemberCutOff
        exp_alerts: []
  - name: a node that the leader does not list has no leader, and then no node has one
    interval: 1m
    input_series:
      - series: 'zraft_is_leader{job="zraft", instance="a1"}'
        values: '1x4 0x4'
      - series: 'zraft_has_leader{job="zraft", instance="a1"}'
        values: '1x4 0x4'
      - series: 'zraft_info{job="zraft", instance="a1", node="n1", role="leader"}'
        values: '1x9'
      - series: 'zraft_has_leader{job="zraft", instance="a4"}'
        values: '0x9'
      - series: 'zraft_info{job="zraft", instance="a4", node="n4", role="pre-candidate"}'
        values: '1x9'
    alert_rule_test:
      - eval_time: 4m
        alertname: ZraftMemberCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, peer: n4}
            exp_annotations:
              summary: "n4 has no working connection to the leader: the cluster tolerates fewer failures."
      - eval_time: 9m
        alertname: ZraftMemberCutOff
        exp_alerts: []
  - name: one actor restarts before the first scrape and again much later, and another never does
    interval: 1m
    input_series:
      - series: 'zraft_actor_restarts_total{job="zraft", instance="n1", actor="applier"}'
        values: '1x62 2x3'
      - series: 'zraft_actor_restarts_total{job="zraft", instance="n1", actor="frontend"}'
        values: '0x66'
    alert_rule_test:
      - eval_time: 1m
        alertname: ZraftActorRestarted
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, actor: applier}
            exp_annotations:
              summary: "The applier actor of n1 restarted in the last hour: read its log."
      - eval_time: 62m
        alertname: ZraftActorRestarted
        exp_alerts: []
      - eval_time: 64m
        alertname: ZraftActorRestarted
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1, actor: applier}
            exp_annotations:
              summary: "The applier actor of n1 restarted in the last hour: read its log."
  - name: a new access list reaches one node after 8 minutes
    interval: 1m
    input_series:
      - series: 'zraft_access_list_info{job="zraft", instance="n1", fingerprint="5be1"}'
        values: '1x10'
      - series: 'zraft_access_list_info{job="zraft", instance="n2", fingerprint="07c3"}'
        values: '1x7 stale'
      - series: 'zraft_access_list_info{job="zraft", instance="n2", fingerprint="5be1"}'
        values: '_x8 1x2'
    alert_rule_test:
      - eval_time: 4m
        alertname: ZraftAccessListsDiffer
        exp_alerts: []
      - eval_time: 6m
        alertname: ZraftAccessListsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft}
            exp_annotations:
              summary: "Nodes of zraft have different access lists: one may still accept a revoked key."
      - eval_time: 9m
        alertname: ZraftAccessListsDiffer
        exp_alerts: []
  - name: n2 has the data of another cluster until it is set aside, and n3 waits to be added
    interval: 1m
    input_series:
      - series: 'zraft_state_index{job="zraft", instance="n1", cluster_id="70c1", at="applied"}'
        values: '83x10'
      - series: 'zraft_state_index{job="zraft", instance="n2", cluster_id="0e59", at="applied"}'
        values: '41x7 stale'
      - series: 'zraft_state_index{job="zraft", instance="n3", cluster_id="0000", at="applied"}'
        values: '0x10'
      - series: 'zraft_state_index{job="zraft", instance="n4", at="applied"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftSeveralClusters
        exp_alerts:
          - exp_labels: {severity: critical, job: zraft}
            exp_annotations:
              summary: "The nodes of zraft belong to 2 clusters: run `zraft-cli health`."
      - eval_time: 9m
        alertname: ZraftSeveralClusters
        exp_alerts: []
  - name: one gateway cannot reload a file, and another sees a renewal in progress
    interval: 1m
    input_series:
      - series: 'zraft_etcd_reload_errors{job="zraft-etcd", instance="g1"}'
        values: '1x7 0'
      - series: 'zraft_etcd_reload_errors{job="zraft-etcd", instance="g2"}'
        values: '0x5 1 0 0'
    alert_rule_test:
      - eval_time: 6m
        alertname: ZraftGatewayReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft-etcd, instance: g1}
            exp_annotations:
              summary: "g1 cannot load a TLS or identity file: read its log."
      - eval_time: 8m
        alertname: ZraftGatewayReloadFailed
        exp_alerts: []
  - name: a CA of one year enters its last 14 days, and a certificate of 10 minutes expires and is then renewed
    interval: 1m
    input_series:
      - series: 'zraft_etcd_certificate_start_timestamp_seconds{instance="g1", use="client_ca"}'
        values: '-30000000x12'
      - series: 'zraft_etcd_certificate_expiry_timestamp_seconds{instance="g1", use="client_ca"}'
        values: '1210100x12'
      - series: 'zraft_etcd_certificate_start_timestamp_seconds{instance="g1", use="server"}'
        values: '0x11 700'
      - series: 'zraft_etcd_certificate_expiry_timestamp_seconds{instance="g1", use="server"}'
        values: '600x11 1300'
    alert_rule_test:
      - eval_time: 7m
        alertname: ZraftGatewayCertificateExpiring
        exp_alerts: []
      - eval_time: 9m
        alertname: ZraftGatewayCertificateExpiring
        exp_alerts: &both-expiring
          - &ca-expiring
            exp_labels: {severity: warning, instance: g1, use: client_ca}
            exp_annotations:
              summary: "The client_ca certificate of g1 expires soon, or has expired."
          - exp_labels: {severity: warning, instance: g1, use: server}
            exp_annotations:
              summary: "The server certificate of g1 expires soon, or has expired."
      - eval_time: 11m
        alertname: ZraftGatewayCertificateExpiring
        exp_alerts: *both-expiring
      - eval_time: 12m
        alertname: ZraftGatewayCertificateExpiring
        exp_alerts: [*ca-expiring]
  - name: one gateway stays down, and another restarts
    interval: 5s
    input_series:
      - series: 'up{job="zraft-etcd", instance="g1"}'
        values: '0x40'
      - series: 'up{job="zraft-etcd", instance="g2"}'
        values: '1x20 0x10 1x10'
      - series: 'up{job="zraft", instance="n1"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 150s
        alertname: ZraftGatewayDown
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft-etcd, instance: g1}
            exp_annotations:
              summary: "The gateway g1 is down, or its metrics port is unreachable: read its log."
