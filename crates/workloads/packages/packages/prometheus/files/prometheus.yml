global:
  scrape_interval: "{{interval}}s"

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
