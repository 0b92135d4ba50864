//! Test setup for scrape client settings: a directory with certificates, servers and jobs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;

use ringscrape_tests::certificates::Authority;
use ringscrape_tests::command::{cli, command_in};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, http, net, wait};
use tempfile::TempDir;

/// The expected state of a healthy target. For a failing target, tests give fragments of the error
/// separated by `*` instead.
pub(super) const UP: &str = "health=up";
pub(super) const TLS: &str = "scheme: https, tls_config: {ca_file: ca.pem}";
pub(super) const CLIENT: &str = "cert_file: client.pem, key_file: client.key";
pub(super) const BASIC: &str = "basic_auth: {username: me, password: hush}";
/// The bcrypt hash of `hush`. All secrets in these tests begin with that word.
pub(super) const PASSWORD_HASH: &str =
    "$2b$04$daCJ.SxVRkveol9LBaC.8u7ENuTpcy16KJJQPelKMEMl9AIqtCuG.";

/// The job settings for scraping over HTTPS ([`TLS`]), with `keys` added to `tls_config`.
pub(super) fn https(keys: &str) -> String {
    format!("scheme: https, tls_config: {{ca_file: ca.pem, {keys}}}")
}

pub(super) struct Site {
    pub(super) servers: Vec<Process>,
    pub(super) authority: Authority,
    /// The engine's entire environment; nothing is inherited.
    pub(super) environment: Vec<(&'static str, String)>,
    pub(super) flags: Vec<&'static str>,
    pub(super) targets_per_job: usize,
    /// The expected health or error of each job, in order.
    pub(super) expected: Vec<&'static str>,
    jobs: String,
    locations: String,
    dir: TempDir,
}

impl Site {
    pub(super) fn new() -> Option<Site> {
        crate::ringscrape()?;
        let programs =
            "openssl faketime nginx tinyproxy microsocks prometheus prometheus-node-exporter";
        for name in programs.split(' ') {
            debian::program(name, name)?;
        }
        let dir = temp_dir();
        Authority::new(dir.path(), "other");
        let authority = Authority::new(dir.path(), "ca");
        authority.issue(
            "server",
            "/CN=server",
            "IP:127.0.0.1,DNS:localhost,DNS:a.test",
        );
        authority.issue("client", "/CN=client", "DNS:client");
        Some(Site {
            servers: Vec::new(),
            authority,
            environment: vec![("SSL_CERT_FILE", "other.pem".to_owned())],
            flags: Vec::new(),
            targets_per_job: 1,
            expected: Vec::new(),
            jobs: String::new(),
            locations: "location /metrics { return 200 'a 1\\n'; }\n".to_owned(),
            dir,
        })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("cannot read a file")
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        write_file(self.path(name), text);
    }

    pub(super) fn serve(&mut self, line: &str) {
        let mut command = command_in(self.dir.path(), line);
        self.servers.push(Process::spawn(line, &mut command));
    }

    /// Adds an nginx location that returns 401 unless `variables` match `pattern`. Returns the
    /// `metrics_path` setting for it.
    pub(super) fn demand(&mut self, variables: &str, pattern: &str) -> String {
        let path = self.locations.len();
        self.locations += &format!(
            "location = /{path} {{ set $seen '{variables}'; \
             if ($seen !~ '^{pattern}$') {{ return 401; }} return 200 'a 1\\n'; }}\n"
        );
        format!("metrics_path: /{path}")
    }

    pub(super) fn nginx(&mut self, servers: &[String]) {
        let mut config = "daemon off; master_process off; pid nginx.pid; error_log stderr; \
            events { worker_connections 1000; } http { access_log off; default_type text/plain; \
            ssl_certificate server.pem; ssl_certificate_key server.key; \
            ssl_client_certificate ca.pem; ssl_protocols TLSv1.2 TLSv1.3;\n"
            .to_owned();
        for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
            config += &format!("{kind}_temp_path temp;\n");
        }
        for server in servers {
            config += &format!("server {{ {server}\n{} }}\n", self.locations);
        }
        self.write("nginx.conf", &(config + "}"));
        self.serve("nginx -e stderr -p . -c nginx.conf");
    }

    pub(super) fn job(&mut self, target: impl Display, keys: &[&str], expected: &'static str) {
        let group = |n| format!("{{targets: ['{target}'], labels: {{number: '{n}'}}}},");
        let groups: String = (0..self.targets_per_job).map(group).collect();
        let name = self.expected.len();
        let keys = keys.join(", ");
        self.jobs += &format!("- {{job_name: '{name}', static_configs: [{groups}], {keys}}}\n");
        self.expected.push(expected);
    }

    pub(super) fn engine(&self, io: &str) -> Engine {
        let config = format!(
            "global: {{scrape_interval: 1s}}\nscrape_configs:\n{}",
            self.jobs
        );
        self.write("config.yml", &config);
        let address = net::free_address();
        let mut command = cli(&["run", "--config.file=config.yml", "--log.level=debug"]);
        command
            .args(["--io", io, "--storage.path", io])
            .args(&self.flags);
        command.arg(format!("--web.listen-address={address}"));
        command
            .current_dir(&self.dir)
            .env_clear()
            .envs(self.environment.clone());
        let process = Process::spawn("ringscrape", &mut command);
        Engine {
            process,
            address,
            targets_per_job: self.targets_per_job,
        }
    }

    pub(super) fn check_with_each_io(&self) {
        self.engine("epoll").expect(&self.expected);
        self.engine("auto").expect(&self.expected);
    }
}

pub(super) struct Engine {
    pub(super) process: Process,
    address: SocketAddr,
    targets_per_job: usize,
}

impl Engine {
    /// Waits until every target has shown its job's `expected` state. Also asserts that no secret
    /// leaks into the API or the log.
    #[track_caller]
    pub(super) fn expect(&self, expected: &[&str]) {
        let of_job = |job| (0..self.targets_per_job).map(move |n| ((job, n), String::new()));
        let open: BTreeMap<_, _> = (0..expected.len()).flat_map(of_job).collect();
        let open = RefCell::new(open);
        let state = || format!("by job and target: {:#?}", open.borrow());
        wait::until("targets are as expected", 2 * crate::LIMIT, state, || {
            let response = http::get(self.address, "/api/v1/targets")
                .ok()
                .filter(|response| response.status == 200)?;
            assert!(!response.text().contains("hush"), "{}", response.text());
            let mut open = open.borrow_mut();
            for target in response.json()["data"]["activeTargets"].as_array()? {
                let number = |name: &str| target["labels"][name].as_str()?.parse::<usize>().ok();
                let key = (number("job")?, number("number")?);
                let seen = format!(
                    "health={} {}",
                    target["health"].as_str()?,
                    target["lastError"]
                );
                if expected[key.0].split('*').all(|part| seen.contains(part)) {
                    open.remove(&key);
                } else if let Some(state) = open.get_mut(&key) {
                    *state = format!("{seen} instead of {}", expected[key.0]);
                }
            }
            open.is_empty().then_some(())
        });
        assert!(!self.process.log().contains("hush"));
    }
}
