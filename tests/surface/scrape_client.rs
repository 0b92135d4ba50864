//! Scrapes real servers with TLS, credentials, proxies and Unix sockets, and checks each target's
//! health and error.

mod certificates;
mod chains;
mod changes;
mod clients;
mod http2;
mod issuing;
mod secrets;
mod site;
mod trust;

use ringscrape_tests::net::free_address;
use site::{BASIC, CLIENT, PASSWORD_HASH, Site, TLS, UP, https};

#[test]
fn node_exporter_and_prometheus_with_a_web_configuration() {
    let Some(mut site) = Site::new() else { return };
    let node = free_address();
    let prometheus = free_address();
    let server = "tls_server_config:\n  cert_file: server.pem\n  key_file: server.key\n";
    site.write(
        "node.yml",
        &format!("{server}basic_auth_users: {{me: '{PASSWORD_HASH}'}}"),
    );
    let mutual = "  client_auth_type: RequireAndVerifyClientCert\n  client_ca_file: ca.pem";
    site.write("web.yml", &format!("{server}{mutual}"));
    site.write("empty.yml", "");
    site.write("user", "me\n");
    site.write("password", "hush\n");
    let flags = "--collector.disable-defaults --web.config.file=node.yml";
    site.serve(&format!(
        "prometheus-node-exporter {flags} --web.listen-address={node}"
    ));
    let flags = "--config.file=empty.yml --web.config.file=web.yml";
    site.serve(&format!(
        "prometheus {flags} --web.listen-address={prometheus}"
    ));

    site.job(node, &[TLS, BASIC], UP);
    site.job(
        node,
        &[
            TLS,
            "basic_auth: {username_file: user, password_file: password}",
        ],
        UP,
    );
    site.job(node, &[TLS], "401*no credentials*asks for Basic");
    site.job(
        node,
        &[TLS, "basic_auth: {username: me, password: hushed}"],
        "401*refuses the",
    );
    site.job(node, &[BASIC], "400*use https");
    site.job(node, &["scheme: https", BASIC], "unknown authority*ca_file");
    site.job(
        node,
        &[
            "scheme: https, tls_config: {insecure_skip_verify: true}",
            BASIC,
        ],
        UP,
    );
    site.job(
        node,
        &[&https("server_name: b.test")],
        "valid for*a.test*not for b.test",
    );
    site.job(format!("localhost:{}", node.port()), &[TLS, BASIC], UP);
    let by_label = "relabel_configs: [{target_label: __scheme__, replacement: https}]";
    site.job(
        node,
        &[by_label, "tls_config: {ca_file: ca.pem}", BASIC],
        UP,
    );
    site.job(
        prometheus,
        &[&https(CLIENT), "enable_compression: false"],
        UP,
    );
    site.job(
        prometheus,
        &[&https(&format!("{CLIENT}, max_version: TLS12"))],
        UP,
    );
    site.job(prometheus, &[TLS], "requires a client certificate");
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| site.read(name));
    let inline = format!("scheme: https, tls_config: {{ca: {ca:?}, cert: {cert:?}, key: {key:?}}}");
    site.job(prometheus, &[&inline], UP);
    site.check_with_each_io();
}

#[test]
fn nginx_sees_certificates_versions_names_and_header_fields() {
    let Some(mut site) = Site::new() else { return };
    let [plain, tls, old, mutual, expired] = [(); 5].map(|()| free_address());
    let socket = site.path("nginx.sock").display().to_string();
    site.authority
        .issue_expired("old", "/CN=old", "IP:127.0.0.1");
    site.write("token", "hush\n");
    site.write(
        "large",
        &(0..5_000)
            .map(|n| format!("large{{n=\"{n}\"}} 1\n"))
            .collect::<String>(),
    );
    let bearer = site.demand("$http_authorization", "Bearer hush");
    let typed = site.demand("$http_authorization", "Token hush");
    let fields = site.demand("$http_x_a,$http_x_b,$http_x_c", "1,hush,hush");
    let named = site.demand("$ssl_server_name", "a.test");
    let tls12 = site.demand("$ssl_protocol", "TLSv1.2");
    let resumed = site.demand("$ssl_session_reused", "r");
    let kept = site.demand("$connection_requests", "([2-9]|..+)");
    let subject = site.demand("$ssl_client_s_dn", "CN=client");
    site.nginx(&[
        format!(
            "listen {plain}; listen {tls} ssl; listen unix:{socket}; listen unix:{socket}s ssl; \
             location /large {{ root .; }} location /token {{ default_type application/json; \
             return 200 '{{\"access_token\":\"hush\",\"token_type\":\"Bearer\"}}'; }}"
        ),
        format!("listen {old} ssl; ssl_protocols TLSv1.2; keepalive_timeout 0;"),
        format!("listen {mutual} ssl; ssl_verify_client on; keepalive_timeout 0;"),
        format!("listen {expired} ssl; ssl_certificate old.pem; ssl_certificate_key old.key;"),
    ]);

    site.job(tls, &[TLS, "metrics_path: /large"], UP);
    site.job(tls, &[TLS, &kept], UP);
    site.job(tls, &[TLS, &bearer], "401");
    site.job(tls, &[TLS, &bearer, "bearer_token: hush"], UP);
    site.job(plain, &[&bearer, "bearer_token_file: token"], UP);
    site.job(
        plain,
        &[
            &typed,
            "authorization: {type: Token, credentials_file: token}",
        ],
        UP,
    );
    let oauth2 = |at| format!("oauth2: {{client_id: me, client_secret: hush, token_url: '{at}'}}");
    site.job(
        tls,
        &[TLS, &bearer, &oauth2(format!("http://{plain}/token"))],
        UP,
    );
    site.job(
        tls,
        &[TLS, &oauth2(format!("http://{plain}/large/none"))],
        "token*404",
    );
    let all = "http_headers: {X-A: {values: ['1']}, X-B: {secrets: [hush]}, X-C: {files: [token]}}";
    site.job(tls, &[TLS, &fields, all], UP);
    site.job(tls, &[&https("server_name: a.test"), &named], UP);
    site.job(tls, &[&https("max_version: TLS12"), &tls12], UP);
    site.job(
        old,
        &[&https("min_version: TLS13")],
        "no TLS version in common",
    );
    site.job(old, &[TLS, &resumed], UP);
    site.job(mutual, &[&https(CLIENT), &resumed], UP);
    site.job(mutual, &[&https(CLIENT), &subject], UP);
    site.job(mutual, &[TLS], "400*client certificate");
    site.job(expired, &[TLS], "expired at");
    site.job(tls, &[], "400*use https");
    site.job(plain, &[TLS], "use http instead");
    let unix = |end| {
        format!("relabel_configs: [{{target_label: __unix_socket__, replacement: {socket}{end}}}]")
    };
    let nowhere = free_address();
    site.job(nowhere, &[&unix("")], UP);
    site.job(nowhere, &[&unix("s"), TLS], UP);
    site.job(
        nowhere,
        &[&unix(".none")],
        "dial unix /*sock.none: connect: no such file",
    );
    site.job(nowhere, &[TLS], "dial tcp*connection refused");
    site.check_with_each_io();
}

#[test]
fn redirects_take_no_secret_to_another_host_or_out_of_tls() {
    let Some(mut site) = Site::new() else { return };
    let plain = free_address();
    let tls = free_address();
    let with = site.demand(
        "$http_authorization,$http_x_a,$http_x_b",
        "Bearer hush,1,hush",
    );
    let without = site.demand("$http_authorization,$http_x_a,$http_x_b", ",1,");
    site.nginx(&[format!(
        "listen {plain}; listen {tls} ssl; \
         if ($arg_to = https) {{ return 302 https://{tls}$uri; }} \
         if ($arg_to = http) {{ return 302 http://{plain}$uri; }} \
         if ($arg_to = other) {{ return 302 https://localhost:{}$uri; }}",
        tls.port()
    )]);
    // Make the test CA the system trust store.
    site.environment
        .push(("SSL_CERT_FILE", "ca.pem".to_owned()));
    let secrets =
        "bearer_token: hush, http_headers: {X-A: {values: ['1']}, X-B: {secrets: [hush]}}";
    site.job(plain, &["params: {to: [https]}"], UP);
    site.job(
        plain,
        &["params: {to: [https]}", "follow_redirects: false"],
        "302",
    );
    site.job(plain, &["params: {to: [https]}", secrets, &with], UP);
    site.job(tls, &["params: {to: [https]}", TLS, secrets, &with], UP);
    site.job(tls, &["params: {to: [http]}", TLS, secrets, &without], UP);
    site.job(tls, &["params: {to: [other]}", TLS, secrets, &without], UP);
    site.job(
        tls,
        &["params: {to: [other]}", TLS, secrets, &with],
        "401*follow no redirect",
    );
    site.check_with_each_io();
}

#[test]
fn proxies_forward_tunnel_and_refuse() {
    let Some(mut site) = Site::new() else { return };
    let [plain, tls, tiny, socks, nowhere] = [(); 5].map(|()| free_address());
    let via = site.demand(
        "$http_via,$http_authorization",
        ".*tinyproxy.*,Basic bWU6aHVzaA==",
    );
    let tunnelled = site.demand("$http_proxy_authorization", "");
    let absolute = site.demand("$request", "GET http://.*");
    site.nginx(&[format!("listen {plain}; listen {tls} ssl;")]);
    let ports = format!("Port {}\nConnectPort {}", tiny.port(), tls.port());
    site.write(
        "tiny.conf",
        &format!("{ports}\nListen 127.0.0.1\nTimeout 60\nBasicAuth me hush\n"),
    );
    site.serve("tinyproxy -d -c tiny.conf");
    site.serve(&format!(
        "microsocks -i 127.0.0.1 -p {} -u me -P hush",
        socks.port()
    ));
    let proxy = |start: &str, address| format!("proxy_url: '{start}{address}'");

    site.job(plain, &[&proxy("http://me:hush@", tiny), BASIC, &via], UP);
    site.job(tls, &[&proxy("http://me:hush@", tiny), TLS, &tunnelled], UP);
    site.job(
        tls,
        &[
            &format!("proxy_url: 'http://me:hush@localhost:{}'", tiny.port()),
            TLS,
        ],
        UP,
    );
    site.job(
        plain,
        &[&proxy("http://", tiny)],
        "proxy refuses*407*password",
    );
    site.job(
        tls,
        &[&proxy("http://me:hushed@", tiny), TLS],
        "proxy refuses*password",
    );
    site.job(
        plain,
        &[&proxy("http://me:hush@", tiny), TLS],
        "proxy refuses*403*allow this",
    );
    let header = "proxy_connect_header: {Proxy-Authorization: ['Basic bWU6aHVzaA==']}";
    site.job(tls, &[&proxy("http://", tiny), TLS, header, &tunnelled], UP);
    site.job(
        plain,
        &[&proxy("http://", nowhere)],
        "connection refused*this is the proxy",
    );
    site.job(
        plain,
        &[&proxy("http://", nowhere), "no_proxy: 127.0.0.0/8"],
        UP,
    );
    site.job(plain, &[&proxy("socks5://me:hush@", socks)], UP);
    site.job(tls, &[&proxy("socks5h://me:hush@", socks), TLS], UP);
    site.job(
        plain,
        &[&proxy("socks5://me:hushed@", socks)],
        "SOCKS5*password",
    );
    site.job(
        nowhere,
        &[&proxy("socks5://me:hush@", socks)],
        "SOCKS5*target refused",
    );
    // Used as a proxy, nginx answers the request itself, whichever host it names.
    site.job(
        nowhere,
        &[
            &proxy("https://", tls),
            "tls_config: {ca_file: ca.pem}",
            &absolute,
        ],
        UP,
    );
    site.job(
        nowhere,
        &[&proxy("https://", tls)],
        "proxy*unknown authority",
    );
    site.environment
        .push(("HTTP_PROXY", format!("http://{plain}")));
    let name = format!("a.localhost:{}", nowhere.port());
    site.job(name, &["proxy_from_environment: true", &absolute], UP);
    site.check_with_each_io();
}
