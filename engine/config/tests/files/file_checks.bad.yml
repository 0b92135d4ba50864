scrape_configs:
- job_name: a
  http_sd_configs: [{url: 'http://127.0.0.1:9/${PATH}'}]
remote_write:
- {url: 'http://${HOST}/w'}
