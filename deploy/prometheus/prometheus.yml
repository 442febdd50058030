# Example scrape configuration for one gateway, one judicator and one executor on this machine.
# Substitute your own addresses. See docs/howto/administration/monitoring.md.
global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: accord-gateway
    static_configs:
      - targets: ["127.0.0.1:7000"]
    # A token with the role reader.
    authorization: &token
      credentials_file: /etc/prometheus/accord-token
  # It takes 10 s to notice a silent executor, so its alert cannot wait for the job above.
  - job_name: accord-problems
    scrape_interval: 2s
    params:
      only: [problems]
    static_configs:
      - targets: ["127.0.0.1:7000"]
  - job_name: accord-judicator
    static_configs:
      - targets: ["127.0.0.1:7011"]
    authorization: *token
  - job_name: accord-executor
    static_configs:
      - targets: ["127.0.0.1:7012"]
    authorization: *token
