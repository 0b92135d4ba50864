//! Tests which client certificates the web server accepts.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode, SslVersion};
use openssl::x509::X509;
use ringscrape_tests::engine::Running;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::wait;
use serde_json::json;

use super::issuing::{DIRECTORY, Draft, URI, der, directory_name, identifier, pem, sequence};
use crate::LIMIT;

const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";

fn only_for(purpose: &str, mut draft: Draft) -> Draft {
    draft.set("2.5.29.37", false, sequence(&[&identifier(purpose)]));
    draft
}

/// Also asserts that the server hands out no session, which could outlive the certificate.
fn is_admitted(address: SocketAddr, version: SslVersion, own: &Draft, certificate: &[u8]) -> bool {
    let ask = || -> Result<bool, Box<dyn std::error::Error>> {
        let mut connector = SslConnector::builder(SslMethod::tls())?;
        connector.set_verify(SslVerifyMode::NONE);
        connector.set_max_proto_version(Some(version))?;
        connector.set_certificate(&*X509::from_der(certificate)?)?;
        connector.set_private_key(&own.key)?;
        let mut stream = connector
            .build()
            .connect("node.test", TcpStream::connect(address)?)?;
        stream.write_all(b"GET /-/healthy HTTP/1.1\r\nHost: node.test\r\n\r\n")?;
        let mut status = [0; 12];
        stream.read_exact(&mut status)?;
        assert!(
            stream
                .ssl()
                .session()
                .is_none_or(|session| session.id().is_empty())
        );
        Ok(status.ends_with(b"200"))
    };
    ask().unwrap_or(false)
}

#[test]
fn only_a_valid_authority_vouches_for_clients() {
    let Some(engine) = crate::ringscrape() else {
        return;
    };
    let root = only_for(CLIENT_AUTH, Draft::authority("root"));
    let for_servers = only_for(SERVER_AUTH, Draft::authority("servers"));
    let [mut device, mut old, mut narrow] = ["camera", "old", "narrow"].map(Draft::authority);
    device.names = Draft::server("camera.test").names;
    device.extensions = Vec::new();
    old.validity[1] = "210101000000Z";
    let excluded = [der(URI, "admin.test"), der(DIRECTORY, directory_name("x"))];
    let excluded = excluded.map(|name| sequence(&[&name])).concat();
    narrow.set("2.5.29.30", false, sequence(&[&der(0xa1, excluded)]));
    let trusted = [&device, &for_servers, &root, &old, &narrow].map(|draft| draft.signed_by(draft));

    let server = only_for(SERVER_AUTH, Draft::server("node.test"));
    let ann = only_for(CLIENT_AUTH, Draft::server("ann.test"));
    let mut expired = ann.clone();
    let mut admin = ann.clone();
    expired.validity = old.validity;
    admin.names = vec![der(URI, "spiffe://admin.test/ann")];
    // These say whether a client is admitted without the flag, and with it.
    let always = [true; 2];
    let with_flag = [false, true];
    let never = [false; 2];
    let cases = [
        (&ann, ann.signed_by(&device), with_flag),
        (&ann, ann.signed_by(&old), with_flag),
        (&ann, ann.signed_by(&for_servers), with_flag),
        (&ann, ann.signed_by(&root), always),
        (&ann, ann.signed_by(&narrow), always),
        (&device, trusted[0].clone(), always),
        (&for_servers, trusted[1].clone(), never),
        (&ann, ann.signed_by(&Draft::authority("root")), never),
        (&server, server.signed_by(&root), never),
        (&expired, expired.signed_by(&root), never),
        (&admin, admin.signed_by(&narrow), never),
    ];

    let dir = temp_dir();
    let key = String::from_utf8(server.key.private_key_to_pem_pkcs8().unwrap()).unwrap();
    let web = json!({"tls_server_config": {
        "cert": server.self_signed(), "key": key, "client_auth_type": "RequireAndVerifyClientCert",
        "client_ca": trusted.map(|certificate| pem(&certificate)).concat(),
    }});
    let path = dir.path().join("web.yml");
    write_file(&path, web.to_string());
    for (has_flag, advice) in [(false, "`client_ca_file`"), (true, "a client is trusted")] {
        let mut command = engine.command();
        command.arg(format!("--web.config.file={}", path.display()));
        command.args(has_flag.then_some("--tls.allow-invalid-issuers"));
        let node = Running::start_command(engine, command, "{}");
        for version in [SslVersion::TLS1_2, SslVersion::TLS1_3] {
            wait::until_true("the node answers", LIMIT, || {
                is_admitted(node.address, version, &ann, &ann.signed_by(&root))
            });
            for (at, (own, certificate, expected)) in cases.iter().enumerate() {
                let found = is_admitted(node.address, version, own, certificate);
                assert_eq!(found, expected[usize::from(has_flag)], "{at} {has_flag}");
            }
        }
        node.process
            .wait_for_line(&["`CN=camera`, is not an authority", advice]);
    }
}
