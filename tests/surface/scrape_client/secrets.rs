//! Checks that passwords are sent byte for byte, and that errors of OAuth 2.0 keep their reason.

use super::site::{Site, UP};
use ringscrape_tests::files::write_file;
use ringscrape_tests::server::{Server, answer};

#[test]
fn secrets_are_bytes_and_a_token_error_keeps_its_reason() {
    let Some(mut site) = Site::new() else { return };
    // These are `me:hush\xe4` and `me:hush%E4`.
    const BASIC: &str = "Basic bWU6aHVzaOQ=";
    const CLIENT: &str = "Basic bWU6aHVzaCVFNA==";
    const TOKEN: &str = r#"{"access_token": "hush"}"#;
    let server = Server::start(&[[127, 0, 0, 1].into()], 0, |request, stream| {
        let authorization = request.header("authorization").unwrap_or_default();
        let is_in_form = request.body.ends_with(b"&client_secret=hush%E4");
        let (status, body) = match request.path() {
            "/metrics" if [BASIC, "Bearer hush"].contains(&authorization) => (200, "a 1\n"),
            "/header" if authorization == CLIENT => (200, TOKEN),
            "/url" if authorization == BASIC => (200, TOKEN),
            "/form" if is_in_form => (200, TOKEN),
            "/form" => (200, r#"{"error": "invalid_client"}"#),
            "/scope" if !is_in_form => (400, r#"{"error": "invalid_scope"}"#),
            "/plain" => (200, "error=access_denied&error_description=not+today"),
            _ => (401, r#"{"error": "invalid_client"}"#),
        };
        answer(
            stream,
            status,
            &[("Content-Type", "text/plain")],
            body.as_bytes(),
        )
    });
    let address = server.address();
    write_file(site.path("latin1"), b"hush\xe4\n");
    let basic = "basic_auth: {username: me, password_file: latin1}";
    site.job(address, &[basic], UP);
    site.job(address, &["bearer_token_file: latin1"], "latin1*UTF-8");
    for (path, expected) in [
        ("header", UP),
        ("form", UP),
        ("scope", "invalid_scope*in the form*invalid_client"),
        ("plain", "200 OK: access_denied: not today"),
    ] {
        let url = format!("token_url: 'http://{address}/{path}'");
        let keys = format!("oauth2: {{client_id: me, client_secret_file: latin1, {url}}}");
        site.job(address, &[&keys], expected);
    }
    let url = format!("token_url: 'http://me:hush%E4@{address}/url'");
    site.job(address, &[&format!("oauth2: {{client_id: me, {url}}}")], UP);
    site.engine("auto").expect(&site.expected);
}
