//! Interprets a command line without a subcommand as Prometheus does, so that a deployment can
//! switch to ringscrape by changing only the container image.
//!
//! Source: Prometheus' cmd/prometheus/main.go and Dockerfile.

use std::ffi::OsString;
use std::path::Path;

/// Prometheus' defaults that differ from those of `run`, by the id of the argument.
const DEFAULTS: [(&str, &str); 4] = [
    ("config_file", "prometheus.yml"),
    ("listen_addresses", ":9090"),
    ("storage_path", "data-agent"),
    ("log_format", "logfmt"),
];
/// The working directory of Prometheus' container image. Our image starts in the root directory.
const IMAGE_FOLDER: &str = "/prometheus";

/// Whether a command line whose first argument is `first` was written for Prometheus.
pub(crate) fn is_prometheus_command_line(first: &OsString) -> bool {
    first.as_encoded_bytes().starts_with(b"--") && first != "--help" && first != "--version"
}

/// Gives `run` the defaults of Prometheus.
pub(crate) fn with_defaults(program: clap::Command) -> clap::Command {
    let set = |run: clap::Command, (id, value)| run.mut_arg(id, |flag| flag.default_value(value));
    program.mut_subcommand("run", |run| DEFAULTS.into_iter().fold(run, set))
}

/// How many threads Prometheus would run at once. Go ignores a value that is not a positive number.
pub(crate) fn threads_max() -> Option<u16> {
    let count: u16 = std::env::var("GOMAXPROCS").ok()?.parse().ok()?;
    (count > 0).then_some(count.min(1024))
}

/// Takes the name and the working directory that Prometheus would have.
pub(crate) fn adopt_name_and_directory() {
    // The Prometheus Operator's reloader sends SIGHUP to the process of this name.
    if let Err(error) = std::fs::write("/proc/self/comm", "prometheus") {
        tracing::warn!(%error, "cannot take the name prometheus; reload by HTTP, not by signal");
    }
    if std::env::current_dir().is_ok_and(|folder| folder == Path::new("/")) {
        // Outside the image there is no such folder, and paths start at the root.
        let _ = std::env::set_current_dir(IMAGE_FOLDER);
    }
}
