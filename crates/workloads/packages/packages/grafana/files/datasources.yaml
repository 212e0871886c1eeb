{
  "apiVersion": 1,
  "datasources": [
    {"name": "InfluxDB", "uid": "influxdb", "type": "influxdb", "access": "proxy", "url": "http://{{use.influxdb}}", "isDefault": true}
  ]
}
