global:
  scrape_interval: "{{interval}}s"
  evaluation_interval: "{{interval}}s"

rule_files: ["{{pod.volume}}/rules.yml"]

{{#alertmanagers}}
{{#@first}}
alerting:
  alertmanagers:
{{/@first}}
    - static_configs: [{targets: ["{{.}}"]} ]
{{/alertmanagers}}

scrape_configs:
  - &masters
    job_name: proffer-masters
    {{#masters}}
    {{#@first}}
    static_configs:
    {{/@first}}
      - targets: ["{{.}}"]
    {{/masters}}
    {{^masters}}
    dns_sd_configs:
      - {names: [master.mesos.], type: A, port: {{port}} }
    {{/masters}}
    {{#token}}
    scheme: https
    authorization: {credentials_file: /run/secrets/token}
    {{/token}}
    {{#ca}}
    tls_config: {ca_file: /run/secrets/ca, server_name: master.proffer}
    {{/ca}}

  # Each master forwards this scrape to the active proffer-services.
  - <<: *masters
    job_name: proffer-services
    metrics_path: /service/marathon/metrics

  # The services that have the label prometheus.io/scrape. They get no token, and cannot pose as the cluster.
  - job_name: services
    follow_redirects: false
    # Prometheus 3 otherwise refuses a page without its content type, such as a plain file.
    fallback_scrape_protocol: PrometheusText0.0.4
    sample_limit: 100000
    metric_relabel_configs:
      - {source_labels: [__name__], regex: "proffer_.*", action: drop}
    http_sd_configs:
      {{#masters}}
      - url: "http{{#token}}s{{/token}}://{{.}}/service/marathon/proffer/v1/scrape-targets"
        refresh_interval: "{{interval}}s"
        {{#token}}
        authorization: {credentials_file: /run/secrets/token}
        {{/token}}
        {{#ca}}
        tls_config: {ca_file: /run/secrets/ca, server_name: master.proffer}
        {{/ca}}
      {{/masters}}
      {{^masters}}
      - url: "http{{#token}}s{{/token}}://leader.mesos:{{port}}/service/marathon/proffer/v1/scrape-targets"
        refresh_interval: "{{interval}}s"
        {{#token}}
        authorization: {credentials_file: /run/secrets/token}
        {{/token}}
        {{#ca}}
        tls_config: {ca_file: /run/secrets/ca, server_name: master.proffer}
        {{/ca}}
      {{/masters}}
