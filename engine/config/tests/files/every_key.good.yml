# Every key that is read, once.
global:
  scrape_interval: 15s
  scrape_timeout: 10s
  evaluation_interval: 1m
  external_labels: {cluster: a, region: $REGION}
  scrape_protocols: [OpenMetricsText1.0.0, PrometheusText0.0.4]
  body_size_limit: 16MB
  sample_limit: 100000
  target_limit: 1000
  label_limit: 64
  label_name_length_limit: 256
  label_value_length_limit: 4096
  keep_dropped_targets: 100
  extra_scrape_metrics: true
  metric_name_validation_scheme: utf8
  metric_name_escaping_scheme: allow-utf-8
  scrape_native_histograms: true
  always_scrape_classic_histograms: true
  convert_classic_histograms_to_nhcb: false
scrape_configs:
- job_name: everything
  scrape_interval: 30s
  scrape_timeout: 20s
  scrape_protocols: [PrometheusText1.0.0, PrometheusProto]
  fallback_scrape_protocol: PrometheusText0.0.4
  metrics_path: /probe
  scheme: http
  params:
    module: [http_2xx]
    target: [a, b]
  honor_labels: true
  honor_timestamps: false
  track_timestamps_staleness: true
  enable_compression: false
  follow_redirects: false
  enable_http2: true
  body_size_limit: 1MB
  sample_limit: 1
  target_limit: 2
  label_limit: 3
  label_name_length_limit: 4
  label_value_length_limit: 5
  keep_dropped_targets: 6
  extra_scrape_metrics: false
  metric_name_validation_scheme: utf8
  metric_name_escaping_scheme: allow-utf-8
  scrape_native_histograms: false
  always_scrape_classic_histograms: false
  convert_classic_histograms_to_nhcb: false
  native_histogram_bucket_limit: 160
  native_histogram_min_bucket_factor: 1.1
  bounds_as_exposed: true
  lenient_parsing: true
  lenient_targets: true
  instance_default_port: true
  drop_reserved_labels: true
  rename_conflicts: true
  no_stale_markers: true
  disable_keepalive: true
  scrape_align_interval: 1h
  scrape_offset: 1s
  clustering:
    enabled: true
    key_labels: [instance, team]
    exclude_labels: []
    replication_factor: 2
    replica_label: replica
  static_configs:
  - targets: ['http://a.example/x', '[::1]:9100']
    labels: {team: infra}
  file_sd_configs:
  - files: [targets/*.json, 'more.yml']
    refresh_interval: 10s
  http_sd_configs:
  - url: http://localhost:8080/targets
    refresh_interval: 30s
    follow_redirects: true
    enable_http2: true
  relabel_configs:
  - source_labels: [__address__, job]
    separator: '|'
    regex: 'http://([^/]+)(/.*)\|.*'
    target_label: __address__
    replacement: $1
    action: Replace
  - {source_labels: [__address__], action: hashmod, modulus: 4, target_label: __shard}
  metric_relabel_configs:
  - {action: labeldrop, regex: tmp_.*}
remote_write:
- url: http://localhost:9009/api/v1/push
  name: mimir
  former_names: [cortex]
  start_at: oldest
  remote_timeout: 10s
  headers: {X-Scope-OrgID: tenant}
  write_relabel_configs:
  - {source_labels: [__name__], regex: go_.*, action: drop}
  send_exemplars: true
  send_native_histograms: true
  round_robin_dns: false
  enable_http2: false
  follow_redirects: false
  protobuf_message: io.prometheus.write.v2.Request
  queue_config:
    capacity: 10000
    min_shards: 1
    max_shards: 10
    max_samples_per_send: 5000
    batch_send_deadline: 1s
    min_backoff: 100ms
    max_backoff: 10s
    retry_on_http_429: false
    sample_age_limit: 2h
  metadata_config:
    send: false
    send_interval: 2m
    max_samples_per_send: 500
