# Scrapes the pods of deploy/kubernetes.yaml from a Prometheus in the same Kubernetes cluster.
# Copy it with rules.yml, or merge it into your own file.
global:
  # With the default of one minute, an alert takes up to two minutes longer to fire.
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: zraft  # rules.yml selects this name
    # Service discovery would drop a deleted pod instead of reporting it as down, so ZraftNodeDown would not fire.
    # Replace `default` with your namespace, and list every member.
    static_configs:
      - targets:
          - zraft-0.zraft.default.svc:7401
          - zraft-1.zraft.default.svc:7401
          - zraft-2.zraft.default.svc:7401
