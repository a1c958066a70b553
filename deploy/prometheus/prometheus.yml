# Scrapes the three machines of docs/guides/deployment.md. Copy it with rules.yml, or merge it into your own file.
global:
  # With the default of one minute, an alert takes up to two minutes longer to fire.
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: zraft  # rules.yml selects this name
    static_configs:
      - targets: ["10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"]
  # With etcd gateways, also scrape their --listen-metrics-urls:
  # - job_name: zraft-etcd  # rules.yml selects this name too
  #   static_configs:
  #     - targets: ["10.0.0.1:2381", "10.0.0.2:2381", "10.0.0.3:2381"]
