scrape_configs:
- {job_name: j, http_headers: {A: hush, B: {secrets: hush}, Authorization: {values: [hush]}}}
remote_write:
- {url: 'https://a/', sigv4: {secret_key: hush, external_id: hush, region: a/b}, google_iam: {}}
- {url: 'https://b/', azuread: {cloud: Other}}
- {url: 'https://c/', azuread: {oauth: {client_id: hush}, sdk: {}}}
