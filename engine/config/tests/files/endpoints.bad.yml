remote_write:
- {url: http://h/w, name: h, remote_timeout: 5s}
- url: http://h/w
  name: h
- url: ftp://h/w
- name: x
- url: 'http://'
- url: http://i/w
  headers: {Content-Type: x, 'a b': c, a: "x\ny", A: 1}
- url: http://j/w
  queue_config: {max_shards: 0, max_samples_per_send: -1, min_backoff: 10s, max_backoff: 1s}
  metadata_config: {send: 5}
