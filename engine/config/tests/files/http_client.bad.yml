scrape_configs:
- {job_name: a, basic_auth: 'ann:hush'}
- {job_name: b, basic_auth: {password:hush, password_ref: r}}
- {job_name: c, basic_auth: {password: hush, password_file: f}, bearer_token: hush}
- {job_name: d, authorization: {type: basic, credentials: "hush\nhush"}}
- {job_name: e, oauth2: {token_url: 'ftp://ann:hush@h/?key=hush'}}
- {job_name: f, tls_config: {key: hush, server_name: 'h:1', min_version: 1.2, max_version: TLS11}}
- {job_name: g, tls_config: {cert_file: f, min_version: TLS13, max_version: TLS12}}
- {job_name: h, proxy_url: 'ann:hush@h:3128', proxy_from_environment: true}
- {job_name: i, no_proxy: h, proxy_connect_header: {A: [hush], B: hush}}
