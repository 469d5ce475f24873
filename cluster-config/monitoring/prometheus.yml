# Prometheus configuration for a three-node cluster. Run it on a host that can reach the nodes:
#   prometheus --config.file=cluster-config/monitoring/prometheus.yml
# Each node exposes its own metrics without authentication. Sum them for cluster totals.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: warren
    metrics_path: /metrics
    static_configs:
      # HTTP addresses of all nodes. These match `cargo xtask cluster`. From another host,
      # scrape the metrics.listen addresses, which include the metrics of virtual hosts.
      - targets:
          - 127.0.0.1:15672
          - 127.0.0.1:15673
          - 127.0.0.1:15674

  # Per-queue metrics. Each node reports up to http.metrics_objects_max queues. From another host,
  # scrape the metrics.listen addresses, or add basic_auth for a user with the monitoring tag.
  # - job_name: warren-queues
  #   metrics_path: /metrics/per-object
  #   scrape_interval: 60s
  #   static_configs:
  #     - targets: [127.0.0.1:15672, 127.0.0.1:15673, 127.0.0.1:15674]
