{
  "apiVersion": 1,
  "providers": [{"name": "proffer", "type": "file", "options": {"path": "/etc/grafana/dashboards"}}]
}
