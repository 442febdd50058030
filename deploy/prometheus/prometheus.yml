# How Prometheus finds Accord: an example for one gateway, one judicator and one executor on this machine.
# Name your own addresses. docs/howto/administration/monitoring.md explains all of it.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: accord-gateway
    static_configs:
      - targets: ["127.0.0.1:7000"]
    # Where gateways need tokens, and for judicators and executors that listen on more than the loopback:
    # authorization:
    #   credentials_file: /etc/prometheus/accord-token
  - job_name: accord-judicator
    static_configs:
      - targets: ["127.0.0.1:7011"]
  - job_name: accord-executor
    static_configs:
      - targets: ["127.0.0.1:7012"]
