receivers:
  otlp: {protocols: {grpc: }}
  prometheus:
    config:
      global: {scrape_interval: 1s, external_labels: {site: "${env:ZONE:-north}"}}
      scrape_configs:
        - job_name: first
          static_configs: [{targets: ["TARGET"]}]
          relabel_configs: [{source_labels: [job], target_label: copy, replacement: "$$1-$${1}"}]
  prometheus/second:
    config:
      scrape_configs:
        - {job_name: second, scrape_interval: 1s, static_configs: [{targets: ["TARGET"]}]}
processors:
  batch:
  transform/names: {metric_statements: ['set(metric.name, "m")']}
extensions:
  basicauth/out: {client_auth: {username: edge, password: "${env:SITE}"}}
exporters:
  debug:
  otlp:
    endpoint: 127.0.0.1:1
    tls: {insecure: true}
    headers: {Authorization: Bearer sesame, x-team: a}
  otlphttp/far:
    endpoint: https://127.0.0.1:2/otlp/
    compression: zstd
    auth: {authenticator: basicauth/out}
    tls: {min_version: "1.3"}
    sending_queue: {queue_size: 10}
  prometheusremotewrite:
    endpoint: http://RECEIVER/w
    external_labels: {via: collector}
service:
  pipelines:
    metrics:
      receivers: [prometheus, otlp]
      processors: [batch, transform/names]
      exporters: [otlp, prometheusremotewrite, debug]
    metrics/far: {receivers: [prometheus, prometheus/second], exporters: [otlphttp/far]}
    traces: {receivers: [otlp], exporters: [otlp]}
