# /etc/prometheus/prometheus.yml: monitors a proffer cluster. docs/metrics.md lists the metrics.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Scrape every master: some metrics are per master. The masters also report metrics for each agent.
  - job_name: proffer-masters
    static_configs:
      - targets: ["master-1.example:5050", "master-2.example:5050", "master-3.example:5050"]

  # Each master forwards this scrape to the active proffer-services.
  - job_name: proffer-services
    metrics_path: /service/marathon/metrics
    static_configs:
      - targets: ["master-1.example:5050", "master-2.example:5050", "master-3.example:5050"]

  # Agents have additional metrics, but listen on loopback unless --listen is set.
  # - job_name: proffer-agents
  #   static_configs:
  #     - targets: ["agent-1.example:5051", "agent-2.example:5051"]
