//! Suggests what to type instead of a command line that was written for another program, or from
//! which a word is missing.

use ringscrape_config::{is_agent_file, is_alloy_file, parse_with_references, text};
use std::ffi::OsString;
use std::path::Path;

/// The prefixes of flags that only vmagent has.
const VMAGENT_FLAGS: [&str; 4] = ["promscrape.", "remoteWrite.", "httpListenAddr", "envflag."];

/// Flags of Grafana Agent and Alloy, each with its ringscrape equivalent.
const RENAMED_FLAGS: [(&str, &str); 4] = [
    ("server.http.address", "--web.listen-address"),
    ("server.http.listen-addr", "--web.listen-address"),
    ("metrics.wal-directory", "--storage.path"),
    ("prometheus.wal-directory", "--storage.path"),
];

/// The program that a file was written for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForeignFormat {
    Alloy,
    Agent,
    Collector,
    Prometheus,
}

impl ForeignFormat {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        // Only Alloy is given a folder.
        if path.is_dir() {
            return Some(Self::Alloy);
        }
        let text = path.is_file().then(|| text::read(path).ok())??;
        if is_alloy_file(&text) {
            return Some(Self::Alloy);
        }
        let root = parse_with_references(&text).ok()?;
        match is_agent_file(&root) {
            true => Some(Self::Agent),
            false if root.child("receivers").and(root.child("service")).is_some() => {
                Some(Self::Collector)
            }
            false => root.child("scrape_configs").map(|_| Self::Prometheus),
        }
    }

    /// Tells the user how to use or convert the file at `path`, which has this format.
    pub(crate) fn advice(self, path: &Path) -> String {
        let path = path.display();
        match self {
            Self::Alloy => format!("{path} is for Alloy: run `ringscrape convert alloy {path}`"),
            Self::Agent => format!(
                "{path} is for Grafana Agent's static mode: run `ringscrape convert agent {path}`"
            ),
            Self::Collector => format!(
                "{path} is for the OpenTelemetry Collector: run `ringscrape convert otelcol {path}`"
            ),
            Self::Prometheus => format!(
                "{path} has the format of Prometheus, and needs no conversion: run `ringscrape run \
                 --config.file={path}`; if it is vmagent's, run `ringscrape convert vmagent \
                 -promscrape.config={path}` with vmagent's other flags"
            ),
        }
    }
}

/// Advice on `arguments`, which were refused for the word `unknown`. It quotes no flag's value,
/// which may be a password.
pub(crate) fn advice_for_arguments(arguments: &[OsString], unknown: &str) -> Option<String> {
    let words: Vec<_> = arguments
        .iter()
        .skip(1)
        .map(|word| word.to_string_lossy())
        .collect();
    let command = words.first()?.as_ref();
    let is_run = command == "run" || command.starts_with('-');
    let flags = words.iter().filter(|word| is_run && word.starts_with('-'));
    for flag in flags.filter_map(|flag| flag.split(['=', ' ']).next()) {
        let name = flag.trim_start_matches('-');
        if VMAGENT_FLAGS.iter().any(|start| name.starts_with(start)) {
            return Some(format!(
                "{flag} is a flag of vmagent: put `ringscrape convert vmagent` before its flags, \
                 which prints a configuration file and the command to run"
            ));
        }
        if let Some((_, own)) = RENAMED_FLAGS.iter().find(|(other, _)| *other == name) {
            return Some(format!(
                "{flag} is a flag of Grafana Agent or Alloy: give {own}"
            ));
        }
        if !flag.starts_with("--") && name.contains('.') {
            return Some(format!("flags begin with two dashes here: give --{name}"));
        }
    }
    let path = Path::new(unknown);
    if unknown.starts_with('-') || !(path.exists() || path.extension().is_some()) {
        return None;
    }
    match (command, ForeignFormat::of(path)) {
        (_, Some(ForeignFormat::Alloy)) if command == unknown || words.len() == 2 || is_run => {
            Some(ForeignFormat::Alloy.advice(path))
        }
        ("convert", format) if words.len() == 2 => Some(format?.advice(path)),
        ("check", _) if words.get(1)? == unknown => Some(format!(
            "say what to check: `ringscrape check config {unknown}`"
        )),
        _ if is_run || command == unknown => Some(format!(
            "the file is given by a flag: `ringscrape run --config.file={unknown}`"
        )),
        _ => None,
    }
}
