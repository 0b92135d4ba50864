//! Runs a real etcd or Consul on loopback, and a proxy to it that can be cut.

use super::{CONSUL_TOKEN, consul_settings, etcd_settings};
use ringscrape_config::scraping_service::StoreKind;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// An etcd or Consul process with its data directory.
pub(super) struct Server {
    folder: tempfile::TempDir,
    process: Option<Child>,
    pub(super) port: u16,
    peer_port: u16,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Etcd,
    /// An etcd with a self-signed certificate, which its clients must present too.
    EtcdTls,
    /// A Consul with access control, which accepts only `CONSUL_TOKEN`.
    Consul,
}

impl Server {
    /// Starts a server and waits until it responds. A missing program skips the test.
    pub(super) fn start(kind: Kind) -> Option<Self> {
        let programs: &[&str] = match kind {
            Kind::Etcd => &["etcd"],
            Kind::EtcdTls => &["etcd", "openssl"],
            Kind::Consul => &["consul"],
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        for program in programs {
            if !std::env::split_paths(&path).any(|folder| folder.join(program).is_file()) {
                eprintln!("skipped: {program} is not installed");
                return None;
            }
        }
        let mut server = Self {
            folder: tempfile::tempdir().unwrap(),
            process: None,
            port: free_port(),
            peer_port: free_port(),
            kind,
        };
        if kind == Kind::EtcdTls {
            server.make_certificate();
        }
        server.run();
        Some(server)
    }

    pub(super) fn store(&self) -> StoreKind {
        match self.kind {
            Kind::Consul => consul_settings(self.port, Some(CONSUL_TOKEN)),
            _ => StoreKind::Etcd(etcd_settings(&[self.port])),
        }
    }

    fn consul(&self) -> Command {
        let config = serde_json::json!({
            "server": true, "bootstrap": true, "node_name": "test", "data_dir": self.data(),
            "bind_addr": "127.0.0.1", "disable_update_check": true, "primary_datacenter": "dc1",
            "performance": {"raft_multiplier": 1},
            "ports": {"http": self.port, "server": self.peer_port, "serf_lan": free_port(), "serf_wan": -1, "dns": -1},
            "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": CONSUL_TOKEN}},
        });
        let file = self.folder.path().join("consul.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new("consul");
        command.args(["agent", "-config-file"]).arg(file);
        command
    }

    fn etcd(&self) -> Command {
        let scheme = if self.kind == Kind::EtcdTls {
            "https"
        } else {
            "http"
        };
        let client = format!("{scheme}://127.0.0.1:{}", self.port);
        let peer = format!("http://127.0.0.1:{}", self.peer_port);
        let mut command = Command::new("etcd");
        command
            .args(["--name", "test", "--logger", "zap", "--log-level", "warn"])
            .arg("--data-dir")
            .arg(self.data())
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("test={peer}")]);
        if self.kind == Kind::EtcdTls {
            command.arg("--client-cert-auth");
            command.arg("--cert-file").arg(self.certificate());
            command.arg("--key-file").arg(self.key());
            command.arg("--trusted-ca-file").arg(self.certificate());
        }
        command
    }

    /// Starts the server, or starts it again with the data that it has.
    pub(super) fn run(&mut self) {
        let mut command = if self.kind == Kind::Consul {
            self.consul()
        } else {
            self.etcd()
        };
        let process = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        self.process = Some(process);
        let until = Instant::now() + Duration::from_secs(30);
        while !self.responses() {
            assert!(Instant::now() < until, "the server does not respond");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The path of the server's TLS certificate.
    pub(super) fn certificate(&self) -> PathBuf {
        self.folder.path().join("cert.pem")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.folder.path().join("key.pem")
    }

    fn make_certificate(&self) {
        let made = Command::new("openssl")
            .args(["req", "-x509", "-newkey", "ec", "-nodes", "-days", "2"])
            .args(["-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=etcd"])
            .args(["-addext", "subjectAltName=IP:127.0.0.1"])
            .args(["-addext", "basicConstraints=critical,CA:FALSE"])
            .arg("-keyout")
            .arg(self.key())
            .arg("-out")
            .arg(self.certificate())
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
    }

    fn responses(&self) -> bool {
        if self.kind == Kind::EtcdTls {
            return TcpStream::connect(("127.0.0.1", self.port)).is_ok();
        }
        if self.kind == Kind::Consul {
            let request = format!("PUT /v1/kv/ready?token={CONSUL_TOKEN}");
            return try_call(self.port, &request, "")
                .is_ok_and(|response| response.starts_with("HTTP/1.1 200"));
        }
        let body = r#"{"key":"YQ=="}"#;
        try_call(self.port, "POST /v3/kv/range", body)
            .is_ok_and(|response| response.contains("revision"))
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Calls etcd's gateway.
    pub(super) fn call(&self, path: &str, body: &str) -> String {
        try_call(self.port, &format!("POST /v3/{path}"), body).unwrap()
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    pub(super) fn wipe(&self) {
        std::fs::remove_dir_all(self.data()).unwrap();
    }

    pub(super) fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = self.process.as_ref().unwrap().id() as i32;
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

fn try_call(port: u16, request: &str, body: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let len = body.len();
    write!(
        stream,
        "{request} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len}\r\n\
         Connection: close\r\n\r\n{body}"
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// A TCP proxy to a server, whose connections can be cut.
pub(super) struct Proxy {
    pub(super) port: u16,
    is_cut: Arc<AtomicBool>,
    open: Arc<Mutex<Vec<TcpStream>>>,
}

impl Proxy {
    pub(super) fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            port: listener.local_addr().unwrap().port(),
            is_cut: Arc::default(),
            open: Arc::default(),
        };
        let is_cut = proxy.is_cut.clone();
        let open = proxy.open.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let to = TcpStream::connect(("127.0.0.1", target));
                let (Ok(to), false) = (to, is_cut.load(SeqCst)) else {
                    continue;
                };
                let mut all = open.lock().unwrap();
                all.extend([stream.try_clone().unwrap(), to.try_clone().unwrap()]);
                forward(stream.try_clone().unwrap(), to.try_clone().unwrap());
                forward(to, stream);
            }
        });
        proxy
    }

    /// Closes all connections, and refuses or accepts new ones.
    pub(super) fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, SeqCst);
        for stream in self.open.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}
