# Like rules_test.yml. These tests span more than a day, which takes minutes at that file's evaluation interval.
rule_files: [rules.yml]
evaluation_interval: 5m
tests:
  - name: the only node that has reported a backup restarts, and another one reports the next backup too late
    interval: 1m
    input_series:
      - series: 'up{job="zraft", instance="n1"}'
        values: '1x1800'
      - series: 'zraft_backup_age_seconds{job="zraft", instance="n1"}'
        values: '_x60 0+60x2 stale'
      - series: 'zraft_backup_age_seconds{job="zraft", instance="n2"}'
        values: '_x1680 0+60x120'
    alert_rule_test:
      - eval_time: 26h50m
        alertname: ZraftBackupMissing
        exp_alerts: []
      - eval_time: 27h10m
        alertname: ZraftBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft}
            exp_annotations:
              summary: "No backup of zraft has succeeded for 26 hours."
      - eval_time: 28h5m
        alertname: ZraftBackupMissing
        exp_alerts: []
  - name: a cluster is never backed up
    interval: 1m
    input_series:
      - series: 'up{job="zraft", instance="n1"}'
        values: '1x1600'
    alert_rule_test:
      - eval_time: 25h
        alertname: ZraftBackupMissing
        exp_alerts: []
      - eval_time: 26h10m
        alertname: ZraftBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft}
            exp_annotations:
              summary: "No backup of zraft has succeeded for 26 hours."
  - name: n1 started with a damaged file, and n2 has none
    interval: 1m
    input_series:
      - series: 'zraft_damage_found_total{job="zraft", instance="n1"}'
        values: '1x1500'
      - series: 'zraft_damage_found_total{job="zraft", instance="n2"}'
        values: '0x1500'
    alert_rule_test:
      - eval_time: 5m
        alertname: ZraftDiskDamage
        exp_alerts:
          - exp_labels: {severity: warning, job: zraft, instance: n1}
            exp_annotations:
              summary: "n1 has found damaged files in the last 24 hours: check its disk."
      - eval_time: 24h10m
        alertname: ZraftDiskDamage
        exp_alerts: []
