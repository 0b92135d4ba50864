//! Tests how web configurations are read, and that idle clients are evicted in favour of others.

use super::*;
use axum::Router;
use axum::routing::get;
use ringscrape_config::read_web;
use ringscrape_config::web_settings::{ClientAuth, TlsVersion, WebSettings};
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

/// Made with `openssl req -x509`; valid for a hundred years.
const CERTIFICATE: &str = include_str!("test_certificate.pem");

fn read(text: &str) -> Result<WebSettings, String> {
    read_web(Path::new("/etc/x/web.yml"), text).map_err(|error| error.to_string())
}

#[test]
fn names_and_expiry_of_a_certificate() {
    let der = CertificateDer::from_pem_slice(CERTIFICATE.as_bytes()).unwrap();
    let identity = Identity::read(&der).unwrap();
    assert_eq!(identity.subject, "CN=ci ünit,O=Example\\, Inc.,C=DE");
    let sans = [
        "n1.example",
        "ci@example.org",
        "spiffe://example/ci",
        "10.0.0.1",
        "fd00::1",
    ];
    assert_eq!(identity.sans, sans);
    assert!(identity.expires_s > 4_900_000_000, "{}", identity.expires_s);
    for cut in [0, 1, 10, der.len() - 1] {
        assert!(Identity::read(&der[..cut]).is_err());
    }
}

#[test]
fn all_keys_are_read() {
    let settings = read(
        "tls_server_config:\n  cert_file: a.crt\n  key_file: /k/a.key\n  client_ca_file: ca.crt\n  \
         client_auth_type: RequireAndVerifyClientCert\n  client_allowed_sans: [a, b]\n  \
         min_version: TLS13\n  max_version: TLS13\n  \
         cipher_suites: [TLS_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]\n  \
         prefer_server_cipher_suites: false\n  curve_preferences: [CurveP256, X25519]\n\
         http_server_config:\n  http2: true\n  \
         headers: {X-Frame-Options: deny, X-XSS-Protection: '', Content-Security-Policy: x}\n\
         basic_auth_users:\n  \
         ann: $2y$10$X0h1gDsPszWURQaxFh.zoubFi6DXncSjhoQNJgRrnGs7EsimhC7zG\n",
    )
    .unwrap_or_else(|error| panic!("{error}"));
    let tls = settings.tls.unwrap();
    assert_eq!(
        format!("{:?} {:?}", tls.certificate, tls.key),
        r#""/etc/x/a.crt" "/k/a.key""#
    );
    assert_eq!(tls.client_auth, ClientAuth::Required);
    assert_eq!(
        (tls.version_min, tls.version_max),
        (TlsVersion::Tls13, TlsVersion::Tls13)
    );
    assert_eq!((tls.cipher_suites.len(), tls.curves.len()), (2, 2));
    assert!(!tls.prefers_own_order);
    let names: Vec<_> = settings.headers.iter().map(|(name, _)| &**name).collect();
    assert_eq!(names, ["X-Frame-Options", "Content-Security-Policy"]);
    assert!(settings.users.contains_key("ann"));
    for plain in [
        "",
        "tls_server_config:\n",
        "tls_server_config: {}",
        "basic_auth_users: {}",
    ] {
        assert!(read(plain).unwrap().tls.is_none());
    }
}

#[test]
fn what_cannot_be_used_is_named_with_what_to_do() {
    let refused = |text: &str, part: &str| {
        let error = read(text).map(drop).unwrap_err();
        assert!(error.contains(part), "{text}:\n{error}");
        assert!(!error.contains("hush"), "{error}");
    };
    refused("[", "not YAML");
    refused(
        "rate_limit: {burst: 1}",
        "`rate_limit` has no meaning here: requests",
    );
    refused("basic_auth_user: {}", "did you mean `basic_auth_users`");
    refused("basic_auth_users: {ann: hush}", "htpasswd");
    refused(
        "basic_auth_users: {ann: $2y$31$X0h1gDsPszWURQaxFh.zoubFi6DXncSjhoQNJgRrnGs7EsimhC7zG}",
        "takes too long",
    );

    let header = |name| format!("http_server_config: {{headers: {{{name}: x}}}}");
    refused(&header("X-Powered-By"), "cannot be set");
    refused(&header("X-Frame-Options"), "one of deny, sameorigin");

    let tls = |keys: &str| format!("tls_server_config: {{{keys}}}");
    refused(&tls("cert_file: a"), "`key_file` is missing");
    refused(&tls("min_version: TLS12"), "`cert_file` is missing");
    let verify = "client_auth_type: RequireAndVerifyClientCert";
    for (keys, part) in [
        ("cert: x", "`cert_file` or `cert`, not both"),
        ("client_ca_file: c", "without a `client_auth_type`"),
        (verify, "`client_ca_file` is missing"),
        ("client_auth_type: RequireAnyClientCert", "verifies none"),
        ("client_auth_type: x", "one of NoClientCert"),
        ("client_allowed_sans: [a]", &format!("needs `{verify}`")),
        ("max_version: TLS10", "give TLS12"),
        ("min_version: TLS13, max_version: TLS12", "newer than"),
        (
            "cipher_suites: [TLS_RSA_WITH_AES_128_CBC_SHA]",
            "only suites with ECDHE",
        ),
        ("curve_preferences: [X25519, CurveP265]", "CurveP384"),
        ("curve_preferences: [CurveP521]", "CurveP384"),
    ] {
        refused(&tls(&format!("cert_file: a, key_file: b, {keys}")), part);
    }
}

#[test]
fn what_only_prometheus_has_is_skipped_if_that_admits_nobody_else() {
    let text = "tls_server_config: {cert_file: a, key_file: b, client_ca_file: c,
        client_auth_type: RequestClientCert, min_version: TLS10,
        curve_preferences: [CurveP521, X25519],
        cipher_suites: [TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, TLS_AES_128_GCM_SHA256]}";
    let (web, skipped) = ringscrape_config::read_web_with_skipped(Path::new("w"), text).unwrap();
    let expected = "RequestClientCert TLS10 TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA CurveP521";
    assert_eq!(skipped.join(" "), expected);
    let tls = web.tls.unwrap();
    assert_eq!(
        (tls.client_auth, tls.client_authorities),
        (ClientAuth::None, None)
    );
    assert_eq!((tls.curves.len(), tls.cipher_suites.len()), (1, 1));
}

#[tokio::test]
async fn a_new_connection_evicts_the_oldest_idle_one() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let sites = Sites::load(None).unwrap();
    let router = Router::new().route("/", get(|| async { "here" }));
    tokio::spawn(serve(listener, router, sites.clone()));
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    let mut asking = TcpStream::connect(address).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    asking.write_all(request).await.unwrap();
    let mut response = String::new();
    asking.read_to_string(&mut response).await.unwrap();
    assert!(
        response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("here"),
        "{response}"
    );
    // The oldest connection was closed; the newest is still open.
    let mut byte = [0];
    assert_eq!(silent[0].read(&mut byte).await.unwrap_or(0), 0);
    let newest = silent.last_mut().unwrap();
    newest.write_all(request).await.unwrap();
    assert_eq!(newest.read(&mut byte).await.unwrap(), 1);
    assert_eq!(sites.figures_now().evicted, 11);
}
