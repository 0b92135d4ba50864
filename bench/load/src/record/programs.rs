//! Starts the real programs that are installed, keeps them busy, and records their responses.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{Source, curl, record, sleep_until};
use crate::error::Error;
use crate::fleet::write;
use crate::output;
use crate::process::{self, Process};

/// The programs that ringscrape was tuned on.
pub(crate) const TUNED: [&str; 4] = ["node", "prometheus", "etcd", "victoria-metrics"];

const RESPONSES: u32 = 12;
/// The rounds of requests before the first response is recorded. Many series appear on first use.
const WARM_UP_ROUNDS: u32 = 4;
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// A program that can be recorded. In its texts, `{NAME}` is the address of the program of that
/// name, `{dir}` a folder for its files and `{file}` the file that was found.
struct Known {
    name: &'static str,
    /// The names under which it is installed.
    files: &'static [&'static str],
    command: &'static str,
    /// The paths that are requested to keep it busy, each with the body of a POST or without.
    requests: &'static [(&'static str, &'static str)],
}

const KNOWN: &[Known] = &[
    Known {
        name: "node",
        files: &["prometheus-node-exporter", "node_exporter"],
        command: "{file} --web.listen-address={node}",
        requests: &[],
    },
    Known {
        name: "prometheus",
        files: &["prometheus"],
        command: "{file} --config.file={dir}/prometheus.yml --storage.tsdb.path={dir}/prometheus \
                  --web.listen-address={prometheus}",
        requests: &[("/api/v1/query?query=sum(rate(go_threads[1m]))", "")],
    },
    Known {
        name: "etcd",
        files: &["etcd"],
        command: "{file} --data-dir={dir}/etcd --listen-client-urls=http://{etcd} \
                  --advertise-client-urls=http://{etcd} --listen-peer-urls=http://{peer}",
        requests: &[
            ("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#),
            ("/v3/kv/range", r#"{"key":"YQ=="}"#),
        ],
    },
    Known {
        name: "victoria-metrics",
        files: &["victoria-metrics", "victoria-metrics-prod"],
        command: "{file} -storageDataPath={dir}/victoria -httpListenAddr={victoria-metrics}",
        requests: &[
            ("/api/v1/import/prometheus", "busy 1\n"),
            ("/api/v1/query?query=busy", ""),
        ],
    },
    Known {
        name: "kube-apiserver",
        files: &["kube-apiserver"],
        command: "{file} --etcd-servers=http://{etcd} --bind-address=127.0.0.1 \
                  --secure-port={port} --advertise-address=127.0.0.1 --cert-dir={dir}/kube \
                  --endpoint-reconciler-type=none --token-auth-file={dir}/tokens.csv \
                  --service-account-key-file={dir}/key.pem \
                  --service-account-signing-key-file={dir}/key.pem \
                  --service-account-issuer=https://{kube-apiserver} \
                  --service-cluster-ip-range=198.51.100.0/24",
        requests: &[("/readyz", ""), ("/api/v1/namespaces", "")],
    },
    Known {
        name: "python",
        files: &["python3"],
        command: "{file} {dir}/service.py {port}",
        requests: &[],
    },
];

/// The files that the programs read.
const FILES: [(&str, &str); 2] = [
    (
        "prometheus.yml",
        "global: {scrape_interval: 2s}\nscrape_configs:\n\
         - {job_name: node, static_configs: [{targets: ['{node}']}]}\n\
         - {job_name: prometheus, static_configs: [{targets: ['{prometheus}']}]}\n",
    ),
    ("service.py", include_str!("service.py")),
];

/// Records the programs that are found in `folders` or else in `PATH` into `dir`: those of
/// [`TUNED`], and with `others` the rest too. Returns the folder that holds the programs' folders.
///
/// # Errors
/// No program is found, or one does not start or respond.
pub(crate) fn record_installed(
    folders: &[PathBuf],
    others: bool,
    interval: Duration,
    dir: &Path,
) -> Result<PathBuf, Error> {
    let found = installed(folders, others)?;
    let temporary = tempfile::tempdir().map_err(Error::io("create a temporary directory"))?;
    if dir.exists() {
        std::fs::remove_dir_all(dir).map_err(Error::io(format!("empty {}", dir.display())))?;
    }
    let files = temporary.path();
    let mut addresses: Vec<(&str, SocketAddr)> = Vec::new();
    for name in KNOWN.iter().map(|known| known.name).chain(["peer"]) {
        let mut address = process::free_address(0)?;
        while addresses.iter().any(|(_, taken)| *taken == address) {
            address = process::free_address(0)?;
        }
        addresses.push((name, address));
    }
    let fill = |text: &str| {
        let text = text.replace("{dir}", &files.to_string_lossy());
        let put = |text: String, (name, address): &(&str, SocketAddr)| {
            text.replace(&format!("{{{name}}}"), &address.to_string())
        };
        addresses.iter().fold(text, put)
    };
    for (name, text) in FILES {
        write(&files.join(name), &fill(text))?;
    }
    let mut running = Vec::new();
    for (known, file) in found {
        output::note(&format!("recording {} from {}", known.name, file.display()));
        let address = fill(&format!("{{{}}}", known.name));
        let port = address.rsplit(':').next().unwrap_or_default();
        let word = |word| {
            let word = fill(word).replace("{port}", port);
            word.replace("{file}", &file.to_string_lossy())
        };
        let words: Vec<String> = known.command.split_whitespace().map(word).collect();
        let (scheme, curl_options) = match known.name {
            "kube-apiserver" => ("https", kubernetes_credentials(files)?),
            _ => ("http", String::new()),
        };
        let curl_config = files.join(format!("{}.curl", known.name));
        write(&curl_config, &format!("noproxy = \"*\"\n{curl_options}"))?;
        let log = files.join(format!("{}.log", known.name));
        running.push(Running {
            process: Process::start(known.name, Path::new(&words[0]), &words[1..], log, None)?,
            known,
            base: format!("{scheme}://{address}"),
            curl_config,
        });
    }
    running.iter_mut().try_for_each(Running::wait)?;
    let mut keep_busy = || running.iter().for_each(Running::keep_busy);
    for _ in 0..WARM_UP_ROUNDS {
        keep_busy();
        sleep_until(Instant::now() + interval)?;
    }
    let source = |running: &Running| Source {
        url: format!("{}/metrics", running.base),
        folder: dir.join(running.known.name),
        curl_config: Some(running.curl_config.clone()),
    };
    let sources: Vec<Source> = running.iter().map(source).collect();
    record(&sources, RESPONSES, interval, &mut keep_busy)?;
    Ok(dir.to_owned())
}

fn installed(folders: &[PathBuf], others: bool) -> Result<Vec<(&'static Known, PathBuf)>, Error> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = folders.to_vec();
    folders.extend(std::env::split_paths(&path));
    let mut found: Vec<(&Known, PathBuf)> = Vec::new();
    for known in KNOWN.iter().filter(|k| others || TUNED.contains(&k.name)) {
        let has_etcd = found.iter().any(|(other, _)| other.name == "etcd");
        let can_run = |file: &PathBuf| match known.name {
            "kube-apiserver" => has_etcd,
            "python" => succeeds(Command::new(file).args(["-c", "import prometheus_client"])),
            _ => true,
        };
        let mut files = folders.iter().filter_map(|folder| find(folder, known));
        match files.find(can_run) {
            Some(file) => found.push((known, file)),
            None => output::note(&format!("{} is not installed, and left out", known.name)),
        }
    }
    if found.is_empty() {
        return Err(Error::Invalid(
            "there is no program to record: install prometheus-node-exporter, prometheus, etcd \
             or victoria-metrics, name their directory with --programs, or give --pages"
                .into(),
        ));
    }
    Ok(found)
}

fn find(folder: &Path, known: &Known) -> Option<PathBuf> {
    let mut paths = known.files.iter().map(|name| folder.join(name));
    paths.find(|path| path.is_file())
}

fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// Writes kube-apiserver's key and list of tokens, and returns the options that let curl in.
fn kubernetes_credentials(dir: &Path) -> Result<String, Error> {
    let openssl = |arguments: &[&str]| {
        let done = Command::new("openssl").args(arguments).output();
        let done = done.map_err(Error::io("run openssl, which kube-apiserver needs"))?;
        match done.status.success() {
            true => Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned()),
            false => Err(Error::Child(format!("openssl {} failed", arguments[0]))),
        }
    };
    write(&dir.join("key.pem"), &openssl(&["genrsa", "2048"])?)?;
    let token = openssl(&["rand", "-hex", "16"])?;
    let tokens = format!("{token},admin,1,system:masters\n");
    write(&dir.join("tokens.csv"), &tokens)?;
    let ca_file = dir.join("kube/apiserver.crt");
    Ok(format!(
        "cacert = \"{}\"\nheader = \"Authorization: Bearer {token}\"\n",
        ca_file.display()
    ))
}

/// A program that was started. Dropping it kills the program.
struct Running {
    process: Process,
    known: &'static Known,
    /// The URL without a path.
    base: String,
    curl_config: PathBuf,
}

impl Running {
    fn request(&self, path: &str, body: &str) -> Result<(), Error> {
        let options = match body {
            "" => &[][..],
            _ => &["--data-binary", body],
        };
        let url = format!("{}{path}", self.base);
        curl(&url, Some(&self.curl_config), options).map(drop)
    }

    /// Waits until the program responds to all its requests.
    fn wait(&mut self) -> Result<(), Error> {
        let end = Instant::now() + START_TIMEOUT;
        for (path, body) in self.known.requests.iter().chain(&[("/metrics", "")]) {
            while let Err(error) = self.request(path, body) {
                self.process.check()?;
                if Instant::now() >= end || !matches!(error, Error::Http { .. }) {
                    return Err(error);
                }
                sleep_until(Instant::now() + Duration::from_millis(250))?;
            }
        }
        Ok(())
    }

    fn keep_busy(&self) {
        // A request that fails is activity too.
        for (path, body) in self.known.requests {
            let _ = self.request(path, body);
        }
    }
}
