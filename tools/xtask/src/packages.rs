//! Installs the external programs that the tests need, if they are missing.

use std::path::Path;
use std::process::Command;

use crate::report::Report;
use crate::run;

/// The programs or files that the build and the tests need, each with its Debian package.
const NEEDED: &[(&str, &str)] = &[
    // The program is linked with OpenSSL, which its build finds with `pkg-config`.
    ("/usr/include/openssl/x509.h", "libssl-dev"),
    ("pkg-config", "pkg-config"),
    ("prometheus", "prometheus"),
    ("prometheus-node-exporter", "prometheus-node-exporter"),
    ("etcd", "etcd-server"),
    // Chromium renders the web UI in tests.
    ("chromium", "chromium"),
    // `faketime` shifts the clock of a node under test.
    ("faketime", "faketime"),
    // `strace` slows down the reads of a node under test.
    ("strace", "strace"),
    // A DNS server for the names that nodes resolve.
    ("dnsmasq", "dnsmasq-base"),
    ("victoria-metrics", "victoria-metrics"),
    // A web server that requires client certificates and passwords.
    ("nginx", "nginx"),
    // A forward proxy.
    ("tinyproxy", "tinyproxy"),
    // OpenSSL generates the certificates for tests.
    ("openssl", "openssl"),
    // Makes the network namespaces for tests with network faults.
    ("ip", "iproute2"),
    // An HTTP client.
    ("curl", "curl"),
    // They check the JSON Schema and the OpenAPI file.
    (
        "/usr/share/doc/python3-jsonschema/copyright",
        "python3-jsonschema",
    ),
    ("/usr/share/doc/python3-yaml/copyright", "python3-yaml"),
    // A SOCKS5 proxy.
    ("microsocks", "microsocks"),
    // Valgrind counts the CPU instructions of benchmark workloads.
    ("valgrind", "valgrind"),
    // The C++ compiler builds the fuzzing runtime and the C parts of dependencies.
    ("c++", "g++"),
];

/// The additional programs or files that `--deep` needs, each with its Debian package.
const NEEDED_DEEP: &[(&str, &str)] = &[
    ("dockerd", "docker.io"),
    // busybox is the only file in the image that the Docker test builds.
    ("/usr/share/doc/busybox-static/copyright", "busybox-static"),
    // The kubelet's container runtime, and the network of its pods.
    ("containerd", "containerd"),
    ("/usr/lib/cni/bridge", "containernetworking-plugins"),
    ("jq", "jq"),
    ("java", "default-jre-headless"),
    ("/usr/share/java/zookeeper.jar", "libzookeeper-java"),
];

/// The conda-forge packages of the servers that the `--deep` tests need and Debian does not have.
const CONDA_PACKAGES: [&str; 8] = [
    "kubernetes-server=1.34",
    "kubernetes-client=1.34",
    "kubernetes-helm",
    "coredns",
    "consul",
    "nomad",
    "python=3.12",
    "pip",
];
/// The PyPI packages for moto, a mock AWS server.
const MOTO: [&str; 3] = ["moto==5.2.7", "flask==3.1.3", "flask-cors==6.0.5"];
/// Those for a server of OTLP over gRPC.
const GRPC: [&str; 2] = ["grpcio==1.86.1", "opentelemetry-proto==1.46.2"];

/// Installs the servers that `--deep` needs. Any that Debian does not package go into `folder`.
pub(crate) fn install_servers(folder: &Path, report: &mut Report) {
    install(NEEDED_DEEP, report);
    if ["bin/moto_server", "bin/coredns", "bin/otlp-python"]
        .iter()
        .all(|last| folder.join(last).exists())
    {
        return;
    }
    let mut conda = Command::new("micromamba");
    conda.args(["create", "--quiet", "--yes", "--channel", "conda-forge"]);
    let mut complaints = run::shown(conda.arg("--prefix").arg(folder).args(CONDA_PACKAGES));
    if complaints.is_empty() {
        let mut pip = Command::new(folder.join("bin/pip"));
        complaints = run::shown(
            pip.args(["install", "--quiet", "--no-compile"])
                .args(MOTO)
                .args(GRPC),
        );
        // Under this name the tests find the Python that has these packages.
        if complaints.is_empty()
            && let Err(error) =
                std::os::unix::fs::symlink("python3", folder.join("bin/otlp-python"))
        {
            complaints.push(format!("cannot link otlp-python: {error}"));
        }
    } else {
        complaints.push("--deep needs micromamba to install its servers".to_owned());
    }
    report.step("servers", &complaints);
}

/// Puts Prometheus 3 and a current vmagent into `folder`, unless it exists.
pub(crate) fn fetch_peers(root: &Path, folder: &Path, report: &mut Report) {
    let mut fetch = run::script(root, "fetch-debian");
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    fetch
        .arg(folder)
        .args(["unstable", architecture, "prometheus", "victoria-metrics"]);
    if !folder.join("usr").exists()
        && let Some(complaint) = run::shown(&mut fetch).first()
    {
        report.skip("fetching Prometheus 3 and vmagent", complaint);
    }
}

/// Installs missing Debian packages. A package that cannot be installed only produces a note,
/// because each test reports its own skip.
pub(crate) fn run(report: &mut Report) {
    install(NEEDED, report);
}

fn install(needed: &[(&str, &'static str)], report: &mut Report) {
    let missing = missing(needed);
    if missing.is_empty() {
        return;
    }
    run::say(&format!("missing Debian packages: {}", missing.join(" ")));
    let Some(prefix) = administrator() else {
        report.note(&format!(
            "cannot install Debian packages here; run: apt-get install {}",
            missing.join(" ")
        ));
        return;
    };
    let mut words = vec!["install", "--yes", "--no-install-recommends"];
    words.extend(&missing);
    if !apt(&prefix, &words) && apt(&prefix, &["update"]) {
        apt(&prefix, &words);
    }
    let missing = self::missing(needed);
    if !missing.is_empty() {
        report.note(&format!("apt-get could not install: {}", missing.join(" ")));
    }
}

fn missing(needed: &[(&str, &'static str)]) -> Vec<&'static str> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = || std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    let is_there = |name: &str| folders().any(|dir| dir.join(name).is_file());
    needed
        .iter()
        .filter(|(name, _)| !is_there(name))
        .map(|(_, package)| *package)
        .collect()
}

/// The prefix that runs `apt-get` as root: empty for root, or `sudo -n` if sudo needs no password.
/// `None` if neither applies, or if the system is not Debian-based.
fn administrator() -> Option<Vec<&'static str>> {
    if !Path::new("/etc/debian_version").exists() {
        return None;
    }
    let is_root = run::output(Command::new("id").arg("-u")).is_ok_and(|id| id.trim() == "0");
    if is_root {
        return Some(Vec::new());
    }
    let may_sudo = run::output(Command::new("sudo").args(["-n", "true"])).is_ok();
    may_sudo.then(|| vec!["sudo", "-n"])
}

fn apt(prefix: &[&str], words: &[&str]) -> bool {
    // `RUNLEVEL=1` stops the packages from starting their services; tests start their own.
    let mut all: Vec<&str> = prefix.to_vec();
    all.extend([
        "env",
        "DEBIAN_FRONTEND=noninteractive",
        "RUNLEVEL=1",
        "apt-get",
    ]);
    all.extend(words);
    run::shown(Command::new(all[0]).args(&all[1..])).is_empty()
}
