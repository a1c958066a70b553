# Run by `promtool test rules deploy/prometheus/queue_rules_test.yml`.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - name: a queue is stuck, stays so through a leader change, and is drained
    interval: 1m
    input_series:
      - series: 'zraft_queue_oldest_due_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '7+60x14 stale'
      - series: 'zraft_queue_wait_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '0+60x14 stale'
      - series: 'zraft_queue_oldest_due_seconds{job="zraft", instance="n2", queue="mail"}'
        values: '_x16 967+60x9 0x9'
      - series: 'zraft_queue_wait_seconds{job="zraft", instance="n2", queue="mail"}'
        values: '_x16 0+60x9 0x9'
    alert_rule_test:
      - {eval_time: 10m, alertname: ZraftQueueStuck, exp_alerts: []}
      - eval_time: 11m
        alertname: ZraftQueueStuck
        exp_alerts: &stuck
          - exp_labels: {severity: warning, job: zraft, queue: mail}
            exp_annotations:
              summary: >-
                Jobs of the queue mail wait for more than 5 minutes:
                run `zraft-cli queues list`, and check its workers.
      - {eval_time: 18m, alertname: ZraftQueueStuck, exp_alerts: *stuck}
      - {eval_time: 25m, alertname: ZraftQueueStuck, exp_alerts: *stuck}
      - {eval_time: 28m, alertname: ZraftQueueStuck, exp_alerts: []}
  - name: a busy queue keeps up, although its retried jobs have old names
    interval: 1m
    input_series:
      - series: 'zraft_queue_oldest_due_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '7213x20'
      - series: 'zraft_queue_wait_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '61x20'
    alert_rule_test:
      - {eval_time: 20m, alertname: ZraftQueueStuck, exp_alerts: []}
  - name: one queue keeps a dead letter until it is requeued, and a worker handles those of another
    interval: 1m
    input_series:
      - series: 'zraft_queue_jobs{job="zraft", instance="n1", queue="mail", state="dead"}'
        values: '1x7 stale'
      - series: 'zraft_queue_jobs{job="zraft", instance="n2", queue="mail", state="dead"}'
        values: '_x9 1x3 0x9'
      - series: 'zraft_queue_jobs{job="zraft", instance="n1", queue="images", state="dead"}'
        values: '0 0 0 0 3 0x20'
      - series: 'zraft_queue_jobs{job="zraft", instance="n1", queue="images", state="waiting"}'
        values: '513x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: ZraftQueueDeadLetters
        exp_alerts: &dead
          - exp_labels: {severity: warning, job: zraft, queue: mail}
            exp_annotations:
              summary: >-
                Jobs of the queue mail are dead letters:
                run `zraft-cli queues list`, and read their errors with `zraft-cli queues show`.
      - {eval_time: 11m, alertname: ZraftQueueDeadLetters, exp_alerts: *dead}
      - {eval_time: 15m, alertname: ZraftQueueDeadLetters, exp_alerts: []}
  - name: jobs fail through two leader changes, one before the alert and one during it, until they are fixed
    interval: 1m
    input_series:
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '0+60x6 stale'
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n2", queue="mail"}'
        values: '_x8 0+60x20 stale'
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n3", queue="mail"}'
        values: '_x30 0+60x15 0x9'
    alert_rule_test:
      - {eval_time: 18m, alertname: ZraftQueueFailing, exp_alerts: []}
      - eval_time: 19m
        alertname: ZraftQueueFailing
        exp_alerts: &failing
          - exp_labels: {severity: warning, job: zraft, queue: mail}
            exp_annotations:
              summary: >-
                Jobs of the queue mail keep failing:
                run `zraft-cli queues list`, and read their errors with `zraft-cli queues show`.
      - {eval_time: 22m, alertname: ZraftQueueFailing, exp_alerts: *failing}
      - {eval_time: 30m, alertname: ZraftQueueFailing, exp_alerts: *failing}
      - {eval_time: 40m, alertname: ZraftQueueFailing, exp_alerts: *failing}
      - {eval_time: 44m, alertname: ZraftQueueFailing, exp_alerts: *failing}
      - {eval_time: 49m, alertname: ZraftQueueFailing, exp_alerts: []}
  - name: some job is always failing, but each recovers within four minutes, also across a rolling restart
    interval: 1m
    input_series:
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n1", queue="mail"}'
        values: '240x20 stale'
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n2", queue="mail"}'
        values: '_x21 0+60x4 stale'
      - series: 'zraft_queue_failing_seconds{job="zraft", instance="n3", queue="mail"}'
        values: '_x26 0+60x4 240x15'
    alert_rule_test:
      - {eval_time: 20m, alertname: ZraftQueueFailing, exp_alerts: []}
      - {eval_time: 30m, alertname: ZraftQueueFailing, exp_alerts: []}
