//! Tests remote write and discovery through tinyproxy, an HTTPS proxy and a SOCKS proxy.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use ringscrape_tests::net;

use super::servers::{Mock, TRUSTING, authority, nginx, serve};
use super::{Setup, folder, write};

/// Serves one SOCKS 5 client, which must send the right password and connect to `to`.
fn socks(mut client: TcpStream, to: SocketAddr) -> io::Result<u64> {
    let connect = [&[5, 1, 0, 1, 127, 0, 0, 1], &to.port().to_be_bytes()[..]].concat();
    let steps: [(&[u8], &[u8]); 3] = [
        (&[5, 1, 2], &[5, 2]),
        (b"\x01\x03ann\x04hush", &[1, 0]),
        (&connect, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]),
    ];
    for (expected, response) in steps {
        let mut found = vec![0; expected.len()];
        client.read_exact(&mut found)?;
        assert_eq!(found, expected);
        client.write_all(response)?;
    }
    // Forward to the mock's second address, so the test can tell that the proxy was used.
    io::copy(
        &mut client,
        &mut TcpStream::connect(("127.0.0.2", to.port()))?,
    )
}

#[test]
fn requests_go_through_the_proxy_that_the_keys_choose() {
    let Some(dir) = folder(&["tinyproxy", "nginx", "openssl"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(|request| {
        let status = if request.header("x-pass") == Some("hush") {
            502
        } else {
            403
        };
        (request.method == "CONNECT").then(|| (status, String::new()))
    });
    authority(dir);
    let address = net::free_address();
    let plain = net::free_address();
    let (_nginx, [secure]) = nginx(dir, &mock, [("server", &format!("listen {plain};"))]);
    write(
        dir,
        "proxy.conf",
        &format!(
            "Listen 127.0.0.1\nPort {}\nBasicAuth ann hush\n",
            address.port()
        ),
    );
    let tinyproxy = serve(dir, "tinyproxy -d -c proxy.conf", address);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socks_address = listener.local_addr().unwrap();
    let to = mock.address;
    std::thread::spawn(move || socks(listener.accept()?.0, to));

    let mut setup = Setup::default();
    let proxy = format!("proxy_url: 'http://ann:hush@{address}', {TRUSTING}");
    // 0.0.0.0 also reaches the mock, but does not count as loopback, which would bypass the proxy.
    let far = format!("http://0.0.0.0:{}", to.port());
    setup
        .variables
        .push(("http_proxy", format!("ann:hush@{address}")));
    setup.endpoint("forwarded", &mock.url, &proxy);
    setup.source("sd", &mock.url, &proxy);
    setup.endpoint("tunnel", &secure, &proxy);
    setup.endpoint("excepted", &far, &format!("{proxy}, no_proxy: 0.0.0.0/8"));
    setup.endpoint("included", &far, &format!("{proxy}, no_proxy: a.test"));
    setup.endpoint("environment", &far, "proxy_from_environment: true");
    setup.endpoint("unasked", &far, "");
    setup.endpoint("refused", &secure, &proxy.replace("hush", "hush-wrong"));
    setup.endpoint("anonymous", &mock.url, &proxy.replace("ann:hush@", ""));
    setup.endpoint(
        "by-tls",
        &mock.url,
        &format!("proxy_url: '{secure}', {TRUSTING}"),
    );
    setup.endpoint(
        "no-tls",
        &mock.url,
        &format!("proxy_url: 'https://{plain}', {TRUSTING}"),
    );
    setup.endpoint(
        "socks",
        &mock.url,
        &format!("proxy_url: 'socks5://ann:hush@{socks_address}'"),
    );
    let header = "proxy_connect_header: {X-Pass: [hush]}";
    setup.endpoint(
        "header",
        &secure,
        &format!("proxy_url: '{}', {header}, {TRUSTING}", mock.url),
    );
    let agent = setup.start(dir);
    for name in ["forwarded", "sd", "included", "environment"] {
        mock.gets(name, "via", "tinyproxy");
    }
    for name in ["excepted", "unasked", "tunnel", "socks"] {
        let request = mock.first(name);
        assert_eq!(
            [request.header("via"), request.header("proxy-authorization")],
            [None; 2],
            "{name}"
        );
    }
    tinyproxy.wait_for_log("CONNECT 127.0.0.1");
    assert_ne!(mock.first("socks").local, to);
    mock.gets("by-tls", "x-tls", "TLS");
    agent.shows("no-tls", "use http instead");
    agent.shows("refused", "check user and password in `proxy_url`");
    agent.shows("anonymous", "check user and password in `proxy_url`");
    agent.shows("header", "the proxy refuses with status 502");
    agent.finish();
}
