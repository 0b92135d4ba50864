server: {log_level: debug, http_port: 12345}
global: {}
agent_management: {}
metrics:
  configs:
  - {name: a, host_filter: true, host_filter_relabel_configs: [{target_label: job}]}
  - {name: a, scrape_configs: [{job_name: b}, {job_name: b}]}
  global: {scrape_interval: 1x}
  scraping_service:
    enabled: true
    dangerous_allow_reading_files: true
    kvstore: {store: memberlist, consul: {acltoken: a}}
    lifecycler:
      num_tokens: 64
      ring: {replication_factor: 3, excluded_zones: a}
