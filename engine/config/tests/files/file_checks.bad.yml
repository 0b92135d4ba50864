scrape_configs:
- job_name: a
  static_configs: [null]
  http_sd_configs: [{url: 'http://127.0.0.1:9/${PATH}'}]
remote_write:
- {url: 'http://${HOST}/w', queue_config: {capacity: 0, min_shards: 0}}
- {url: 'http://127.0.0.1:9/a', queue_config: {min_shards: 4, max_shards: 2}}
- {url: 'http://127.0.0.1:9/b', queue_config: {min_shards: 51}}
