alerting:
  alert_relabel_configs: [{action: hashmod}]
  alertmanagers: [{scheme: https, timeout: soon}]
remote_read:
-
- {url: 'http://127.0.0.1:9/a', name: one, headers: {Host: a}}
- {url: 'http://127.0.0.1:9/b', name: one}
storage:
  tsdb:
    out_of_order_timewindow: 1m
    retention: {time: long, size: -1GB, percentage: 200}
    chunk_encoding: {floats: zip}
otlp: {ignore_resource_attributes: [a, ' a', ''], translation_strategy: Any}
tracing: {endpoint: '127.0.0.1:9', compression: zip, headers: {Authorization: a}}
