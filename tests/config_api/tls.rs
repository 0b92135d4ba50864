//! Tests the web server's TLS, client certificates, basic authentication and handling of idle
//! connections.

use std::io::Read;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ringscrape_tests::certificates::{Authority, Issued};
use ringscrape_tests::command::{assert_contains, cli};
use ringscrape_tests::engine::{Engine, Running, sum_of_metric};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::{debian, http, net, wait};
use tempfile::TempDir;

use crate::{LIMIT, Output, TOKEN_HASH, run, with_job};

/// The bcrypt hash of `open sesame`, generated with crypt(3).
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy";

const ANN: [&str; 2] = ["-u", "ann:open sesame"];

/// A node that serves TLS, and the CA that issued its server certificate for 127.0.0.1.
struct Secured {
    running: Running,
    authority: Authority,
    dir: TempDir,
}

impl Secured {
    /// Starts a node with this web configuration and tokens file. Returns `None` if `openssl`,
    /// `curl` or `faketime` is missing.
    fn start(web: &str, tokens: &str) -> Option<Self> {
        for program in ["openssl", "curl", "faketime"] {
            debian::program(program, program)?;
        }
        let dir = temp_dir();
        let authority = Authority::new(dir.path(), "ca");
        authority.issue("server", "/CN=server", "IP:127.0.0.1,DNS:node.example");
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            write_file(&path, text);
            path
        };
        let config = "scraping_service: {enabled: true, kvstore: {store: local}}\n";
        let config = write("config.yml", config);
        let mut flags = vec![format!(
            "--web.config.file={}",
            write("web.yml", web).display()
        )];
        if !tokens.is_empty() {
            let file = write("tokens", tokens);
            flags.push(format!("--config-api.tokens-file={}", file.display()));
        }
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let address = net::free_address();
        let running = Running::start_on(Engine::Ringscrape, dir.path(), &config, address, &flags);
        let node = Self {
            running,
            authority,
            dir,
        };
        let user: &[&str] = if web.contains("basic_auth_users") {
            &ANN
        } else {
            &[]
        };
        wait::until_true("it is ready", LIMIT, || {
            node.curl("/-/ready", None, user).0 == 200
        });
        Some(node)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn address(&self) -> String {
        format!("https://{}", self.running.address)
    }

    /// Requests `path` with curl. Returns the status code (0 if there was no response) and the
    /// output.
    fn curl(&self, path: &str, own: Option<&Issued>, more: &[&str]) -> (u16, String) {
        let mut command = Command::new("curl");
        command.args([
            "-sS",
            "--max-time",
            "10",
            "-w",
            "\n%{http_code}",
            "--cacert",
        ]);
        command.arg(self.authority.file());
        if let Some(own) = own {
            command.arg("--cert").arg(&own.certificate);
            command.arg("--key").arg(&own.key);
        }
        command.args(more);
        let output = run(command.arg(format!("{}{path}", self.address())));
        let (text, status) = output.stdout.rsplit_once('\n').unwrap_or_default();
        (
            status.parse().unwrap_or(0),
            format!("{text}{}", output.stderr),
        )
    }

    /// Runs a `ringscrape` command that trusts this node's CA, with `own` as the client
    /// certificate.
    fn ringscrape(&self, words: &[&str], own: Option<&Issued>) -> Output {
        let mut command = cli(words);
        command.arg("--ca-file").arg(self.authority.file());
        if let Some(own) = own {
            command.arg("--cert-file").arg(&own.certificate);
            command.arg("--key-file").arg(&own.key);
        }
        if !words.contains(&"--address") {
            command.args(["--address", &self.address()]);
        }
        run(&mut command)
    }

    fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        let (_, text) = self.curl("/metrics", None, &[]);
        sum_of_metric(&text, name, labels)
    }

    #[track_caller]
    fn wait_for_metric(&self, name: &str, labels: &[&str], least: f64) {
        wait::until_true(name, LIMIT, || self.metric(name, labels) >= least);
    }
}

const IF_GIVEN: &str = "tls_server_config:\n  cert_file: server.pem\n  key_file: server.key\n  \
                        client_auth_type: VerifyClientCertIfGiven\n  client_ca_file: ca.pem\n";

#[test]
fn certificates_have_roles() {
    let tokens = "ci write subject:CN=ci,O=Example Inc\neye read san:eye.example\n";
    let Some(node) = Secured::start(IF_GIVEN, tokens) else {
        return;
    };
    let authority = &node.authority;
    let ci = authority.issue("ci", "/O=Example Inc/CN=ci", "DNS:ci.example");
    let eye = authority.issue("eye", "/CN=any", "DNS:eye.example");
    let other = authority.issue("other", "/CN=other", "DNS:other.example");
    let expired = authority.issue_expired("expired", "/O=Example Inc/CN=ci", "DNS:ci.example");
    let strange = Authority::new(node.dir.path(), "strange");
    let forged = strange.issue("forged", "/O=Example Inc/CN=ci", "DNS:ci.example");

    let configs = "/agent/api/v1/configs";
    assert_eq!(node.curl(configs, Some(&ci), &[]).0, 200);
    assert_eq!(node.curl(configs, Some(&eye), &[]).0, 200);
    assert_eq!(node.curl(configs, None, &[]).0, 401);
    let (status, text) = node.curl(configs, Some(&other), &[]);
    assert!(
        status == 401 && text.contains("CN=other"),
        "{status} {text}"
    );
    for refused in [&expired, &forged] {
        assert_eq!(node.curl(configs, Some(refused), &[]).0, 0);
    }

    let files = node.path("configs");
    std::fs::create_dir(&files).expect("a directory");
    write_file(files.join("a.yml"), with_job("a"));
    let sync = ["config-sync", files.to_str().expect("a path of UTF-8")];
    let no = node.ringscrape(&sync, Some(&eye)).expect(1);
    assert_contains(&no.stderr, "the certificate of eye may read only");
    let no = node.ringscrape(&sync, None).expect(1);
    assert_contains(&no.stderr, "a bearer token is needed");
    for refused in [&expired, &forged] {
        node.ringscrape(&sync, Some(refused)).expect(3);
    }
    node.ringscrape(&sync, Some(&ci)).expect(0);
    node.running.process.wait_for_line(&[
        "audit: configuration changed",
        "who=\"ci\"",
        "certificate=\"CN=ci,O=Example Inc\"",
        "config=\"a\"",
    ]);
    node.wait_for_metric(
        "ringscrape_web_handshakes_total",
        &["result=\"refused\""],
        4.0,
    );
}

#[test]
fn clients_verify_the_server_certificate() {
    let Some(node) = Secured::start(IF_GIVEN, "") else {
        return;
    };
    let status = ["cluster", "status"];
    // The node is in no cluster, so the command may exit with 1, but the connection succeeds.
    let output = node.ringscrape(&status, None);
    assert!(matches!(output.code, Some(0 | 1)), "{}", output.stderr);
    let port = node.running.address.port();
    let named = format!("https://localhost:{port}");
    let by_name = ["cluster", "status", "--address", &named];
    node.ringscrape(&by_name, None)
        .expect_message(3, "not valid for name");
    let right = [&by_name[..], &["--server-name", "node.example"]].concat();
    assert_eq!(node.ringscrape(&right, None).code, output.code);
    let without_ca = |address: &str| run(cli(&status).args(["--address", address]));
    without_ca(&node.address()).expect_message(3, "UnknownIssuer");
    without_ca(&format!("http://{}", node.running.address)).expect_message(1, "use https");
    let response = http::get(node.running.address, "/metrics").expect("an answer");
    assert_eq!(response.status, 400);
    let old = node.curl("/-/ready", None, &["--tls-max", "1.1"]);
    assert_eq!(old.0, 0, "{}", old.1);
    assert_eq!(node.curl("/-/ready", None, &["--tls-max", "1.2"]).0, 200);
}

/// The subject of the certificate that the node presents.
fn shown(node: &Secured) -> String {
    let (_, text) = node.curl("/-/healthy", None, &["-v", "-k"]);
    let line = text.lines().find(|line| line.contains("subject:"));
    line.unwrap_or_default().trim().to_owned()
}

#[test]
fn certificates_are_renewed_and_bad_ones_refused() {
    let Some(mut node) = Secured::start(IF_GIVEN, "") else {
        return;
    };
    wait::until_true("the first", LIMIT, || shown(&node).ends_with("CN=server"));
    let renew = |node: &Secured, name: &str| {
        let issued = node
            .authority
            .issue(name, &format!("/CN={name}"), "IP:127.0.0.1");
        std::fs::copy(issued.certificate, node.path("server.pem")).expect("copied");
        std::fs::copy(issued.key, node.path("server.key")).expect("copied");
    };
    renew(&node, "second");
    node.running.process.signal(libc::SIGHUP);
    wait::until_true("the second, by SIGHUP", LIMIT, || {
        shown(&node).ends_with("CN=second")
    });
    renew(&node, "third");
    wait::until_true("the third, by itself", LIMIT, || {
        shown(&node).ends_with("CN=third")
    });

    // Install a key that does not match the certificate.
    let key = std::fs::read(node.path("server.key")).expect("read");
    std::fs::copy(node.path("ca.key"), node.path("server.key")).expect("copied");
    let loaded = "ringscrape_web_config_last_reload_successful";
    wait::until_true("it is noticed", LIMIT, || node.metric(loaded, &[]) == 0.0);
    assert!(shown(&node).ends_with("CN=third"));
    let warning = "the old one stays in force";
    node.running.process.wait_for_log(warning);
    write_file(node.path("server.key"), key);
    wait::until_true("it is good again", LIMIT, || {
        node.metric(loaded, &[]) == 1.0
    });
    assert!(node.metric("ringscrape_web_certificate_expiry_timestamp_seconds", &[]) > 1e9);

    // Require client certificates and restrict their names while the node runs.
    let web = IF_GIVEN.replace("VerifyClientCertIfGiven", "RequireAndVerifyClientCert");
    let web = format!("{web}  client_allowed_sans: [good.example]\n");
    let good = node.authority.issue("good", "/CN=x", "DNS:good.example");
    let bad = node.authority.issue("bad", "/CN=x", "DNS:bad.example");
    assert_eq!(node.curl("/-/healthy", Some(&bad), &[]).0, 200);
    write_file(node.path("web.yml"), web);
    node.running.process.signal(libc::SIGHUP);
    wait::until_true("the other", LIMIT, || {
        node.curl("/-/healthy", Some(&bad), &[]).0 == 0
    });
    assert_eq!(node.curl("/-/healthy", Some(&good), &[]).0, 200);
    assert_eq!(node.curl("/-/healthy", None, &[]).0, 0);
}

#[test]
fn idle_connections_are_evicted_or_time_out() {
    let Some(node) = Secured::start(IF_GIVEN, "") else {
        return;
    };
    let connect = || TcpStream::connect(node.running.address).expect("a connection");
    let begun = Instant::now();
    let mut silent: Vec<TcpStream> = (0..300).map(|_| connect()).collect();
    assert_eq!(node.curl("/-/ready", None, &[]).0, 200);
    assert!(node.metric("ringscrape_web_connections", &[]) <= 128.0);
    node.wait_for_metric("ringscrape_web_connections_evicted_total", &[], 172.0);
    let mut newest = silent.pop().expect("one");
    newest.set_read_timeout(Some(LIMIT)).expect("a timeout");
    // The server must have closed the connection; a timeout does not count.
    assert_eq!(newest.read(&mut [0]).unwrap_or(0), 0);
    assert!(begun.elapsed() < Duration::from_secs(25));
    node.wait_for_metric(
        "ringscrape_web_handshakes_total",
        &["result=\"timeout\""],
        1.0,
    );
}

#[test]
fn users_have_passwords() {
    let web = format!(
        "{IF_GIVEN}basic_auth_users: {{ann: {HASH}}}\n\
         http_server_config: {{headers: {{X-Frame-Options: deny}}}}\n"
    );
    let tokens = format!("bot write {TOKEN_HASH}\nann read user:ann\nci write san:ci.example\n");
    let Some(node) = Secured::start(&web, &tokens) else {
        return;
    };
    let (status, text) = node.curl("/metrics", None, &["-i"]);
    assert_eq!(status, 401);
    let head = text.to_lowercase();
    assert!(head.contains("www-authenticate: basic"), "{text}");
    assert!(head.contains("x-frame-options: deny"), "{text}");
    for wrong in ["ann:open", "eve:open sesame", "ann:"] {
        assert_eq!(
            node.curl("/metrics", None, &["-u", wrong]).0,
            401,
            "{wrong}"
        );
    }
    let configs = "/agent/api/v1/configs";
    let config = "/agent/api/v1/config/a";
    let token = ["-H", "Authorization: Bearer abc"];
    assert_eq!(node.curl(configs, None, &token).0, 200);
    assert_eq!(
        node.curl("/metrics", None, &token).0,
        401,
        "tokens are for configurations"
    );
    assert_eq!(
        node.curl(configs, None, &["-H", "Authorization: Bearer abd"])
            .0,
        401
    );
    assert_eq!(node.curl(configs, None, &ANN).0, 200);
    let put = [
        "-u",
        "ann:open sesame",
        "-X",
        "PUT",
        "-d",
        "scrape_configs: []",
    ];
    assert_eq!(node.curl(config, None, &put).0, 403);
    let ci = node.authority.issue("ci", "/CN=x", "DNS:ci.example");
    assert_eq!(node.curl(config, Some(&ci), &put[2..]).0, 201);
    assert_eq!(node.curl("/metrics", Some(&ci), &[]).0, 401);

    let password = node.path("password");
    write_file(&password, "open sesame\n");
    let no = node.ringscrape(&["cluster", "status"], None).expect(1);
    assert_contains(&no.stderr, "--username");
    let file = password.to_str().expect("a path of UTF-8");
    let words = [
        "cluster",
        "status",
        "--username",
        "ann",
        "--password-file",
        file,
    ];
    let output = node.ringscrape(&words, None);
    assert!(!output.stderr.contains("401"), "{}", output.stderr);
}

#[test]
fn a_file_is_checked_before_it_is_used() {
    let dir = temp_dir();
    let file = dir.path().join("web.yml");
    let check = |text: &str| {
        write_file(&file, text);
        run(cli(&["check", "web-config"]).arg(&file))
    };
    check(&format!("basic_auth_users: {{ann: {HASH}}}")).expect(0);
    let missing = check("tls_server_config: {cert_file: a.pem, key_file: a.key}").expect(1);
    assert_contains(&missing.stderr, "a.pem");
    check("rate_limit: {}").expect_message(1, "no meaning here");
    let flag = format!("--web.config.file={}", file.display());
    let mut refused = Running::start_temp(Engine::Ringscrape, "{}", &[&flag]);
    assert_eq!(refused.process.wait(LIMIT).code(), Some(1));
    assert_contains(&refused.process.log(), "rate_limit");
}
