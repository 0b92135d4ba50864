//! Servers for the HTTP client tests: Debian's nginx and others, and a mock that records requests.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

use ringscrape_tests::certificates::Authority;
use ringscrape_tests::command::command_in;
use ringscrape_tests::process::Process;
use ringscrape_tests::server::{Request, Server, answer};
use ringscrape_tests::{command, net, wait};

use super::write;
use crate::LIMIT;

pub(super) const TRUSTING: &str = "tls_config: {ca_file: ca.pem}";
pub(super) const ANN: &str = "basic_auth: {username: ann, password: hush-password}";

/// An HTTP server on 127.0.0.1 and 127.0.0.2 that records its requests.
pub(super) struct Mock {
    pub(super) address: SocketAddr,
    pub(super) url: String,
    seen: Arc<Mutex<Vec<Request>>>,
    _server: Server,
}

impl Mock {
    /// `script` returns the status and the body, or for a 3xx status the redirect location. `None`
    /// means 200 with `[]`, which suits both remote write and discovery.
    pub(super) fn start(script: fn(&Request) -> Option<(u16, String)>) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let hosts = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        let kept = seen.clone();
        let server = Server::start(&hosts, 0, move |request, stream| {
            kept.lock().expect("no panic").push(request.clone());
            match script(request).unwrap_or((200, "[]".to_owned())) {
                (status @ 300..=399, to) => answer(stream, status, &[("Location", &to)], b""),
                (status, body) => answer(
                    stream,
                    status,
                    &[("Content-Type", "application/json")],
                    body.as_bytes(),
                ),
            }
        });
        let address = server.address();
        Self {
            address,
            url: format!("http://{address}"),
            seen,
            _server: server,
        }
    }

    /// The requests for `/name` so far.
    pub(super) fn all(&self, name: &str) -> Vec<Request> {
        let seen = self.seen.lock().expect("no panic");
        let end = format!("/{name}");
        seen.iter()
            .filter(|request| request.path().ends_with(&end))
            .cloned()
            .collect()
    }

    /// Waits for a request to `/name` whose header `field` contains `text`.
    pub(super) fn gets(&self, name: &str, field: &str, text: &str) -> Request {
        let last = || format!("{:?}", self.all(name).pop().map(|request| request.headers));
        wait::until(&format!("{name} has {field}: {text}"), LIMIT, last, || {
            self.all(name).into_iter().find(|request| {
                request
                    .header(field)
                    .is_some_and(|value| value.contains(text))
            })
        })
    }

    pub(super) fn first(&self, name: &str) -> Request {
        self.gets(name, "host", "")
    }
}

/// Creates a CA (`ca.pem`) and a server certificate (`server.pem`, `server.key`).
pub(super) fn authority(dir: &Path) -> Authority {
    let authority = Authority::new(dir, "ca");
    authority.issue("server", "/CN=server", "IP:127.0.0.1,DNS:server.test");
    authority
}

/// Runs a command line, asserts that it succeeds, and returns its stdout.
pub(super) fn run(dir: &Path, line: &str) -> String {
    command::run(&mut command_in(dir, line)).expect(0).stdout
}

/// Starts a server from a command line, and waits until it listens on `address`.
pub(super) fn serve(dir: &Path, line: &str, address: SocketAddr) -> Process {
    let process = Process::spawn(line, &mut command_in(dir, line));
    wait::until_true("the server listens", LIMIT, || {
        TcpStream::connect(address).is_ok()
    });
    process
}

/// Starts nginx as a TLS proxy in front of `mock`, passing the connection details in the `x-tls`
/// header. Each of `servers` is a certificate name and extra directives. Returns the servers' URLs.
pub(super) fn nginx<const N: usize>(
    dir: &Path,
    mock: &Mock,
    servers: [(&str, &str); N],
) -> (Process, [String; N]) {
    let mut config = "daemon off; master_process off; pid nginx.pid; events {}
        http { access_log off; ssl_protocols TLSv1.2 TLSv1.3; ssl_client_certificate ca.pem;
        proxy_set_header x-tls '$server_protocol $ssl_protocol $ssl_server_name $ssl_client_s_dn';
        "
    .to_owned();
    for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
        config += &format!("{kind}_temp_path {kind};\n");
    }
    let addresses = servers.map(|(name, more)| {
        let address = net::free_address();
        let behind = &mock.url;
        config += &format!(
            "server {{ listen {address} ssl http2; ssl_certificate {name}.pem;
             ssl_certificate_key {name}.key; {more} location / {{ proxy_pass {behind}; }} }}\n"
        );
        address
    });
    write(dir, "nginx.conf", &(config + "}"));
    let process = serve(dir, "nginx -e stderr -p . -c nginx.conf", addresses[N - 1]);
    (
        process,
        addresses.map(|address| format!("https://{address}")),
    )
}
