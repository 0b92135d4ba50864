//! Filters a command line written for Prometheus: keeps the flags that ringscrape supports, and
//! warns about or rejects the others.
//!
//! The Prometheus flags that ringscrape supports are defined as clap aliases in `options.rs`.
//! Source: `prometheus --help`, version 3.

use ringscrape_config::Features;
use std::collections::VecDeque;
use std::ffi::OsString;

/// Flags of `prometheus --agent` that have no effect here, and whether each takes a value.
pub(crate) const NO_EFFECT_FLAGS: &[(&str, bool)] = &[
    ("agent", false),
    ("auto-gomaxprocs", false),
    ("auto-gomemlimit", false),
    ("auto-gomemlimit.ratio", true),
    ("auto-gomemlimit.refresh-interval", true),
    ("scrape.adjust-timestamps", false),
    ("scrape.discovery-reload-interval", true),
    ("scrape.timestamp-tolerance", true),
    ("storage.agent.checkpoint-batch-size", true),
    ("storage.agent.checkpoint-from-in-memory-series", false),
    ("storage.agent.no-lockfile", false),
    ("storage.agent.retention.min-time", true),
    ("storage.agent.wal-compression", false),
    ("storage.agent.wal-compression-type", true),
    ("storage.agent.wal-segment-size", true),
    ("storage.agent.wal-truncate-frequency", true),
    ("web.console.libraries", true),
    ("web.console.templates", true),
    ("web.cors.origin", true),
    ("web.enable-admin-api", false),
    ("web.local-assets", true),
    ("web.max-connections", true),
    ("web.max-notifications-subscribers", true),
    ("web.page-title", true),
    ("web.read-timeout", true),
    ("web.remote-write-receiver.accepted-protobuf-messages", true),
    ("web.user-assets", true),
];

/// Switches that are off by default, so that `--no-NAME` changes nothing.
const SWITCHES: [&str; 3] = [
    "config.auto-reload",
    "web.enable-lifecycle",
    "web.enable-remote-write-receiver",
];
/// Flags for which Prometheus takes an empty value as none.
const MAY_BE_EMPTY: [&str; 3] = ["web.config.file", "web.external-url", "web.route-prefix"];
/// The flag and the feature with which Prometheus receives OTLP. ringscrape does not, so those
/// samples would be lost.
const OTLP_RECEIVER_FLAGS: [&str; 2] = ["web.enable-otlp-receiver", "otlp-write-receiver"];

/// Prefixes of Prometheus server flags that `run` rejects, each with advice.
const REFUSED_PREFIXES: &[(&str, &str)] = &[
    (
        "storage.tsdb.path",
        "ringscrape has no TSDB; use --storage.path for its WAL",
    ),
    (
        "storage.tsdb.retention",
        "samples are not kept once sent; use --storage.retention-bytes or \
         --storage.retention-hours to limit unsent samples",
    ),
    ("storage.tsdb.", "ringscrape has no TSDB: leave it out"),
    (
        "storage.remote.read-",
        "queries are not supported: leave it out",
    ),
    ("query.", "queries are not supported: leave it out"),
    ("rules.", "rules are not evaluated here: leave it out"),
    (
        "alertmanager.",
        "alerts are not sent from here: leave it out",
    ),
];

/// Values of Prometheus' `--enable-feature` that are always on in ringscrape, or apply only to a
/// Prometheus server.
const FEATURES_BUILT_IN: &[&str] = &[
    "agent",
    "auto-gomaxprocs",
    "exemplar-storage",
    "expand-external-labels",
    "metadata-wal-records",
    "native-histograms",
    "new-service-discovery-manager",
    "no-default-scrape-port",
    "ooo-native-histograms",
    "promql-duration-expr",
];

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FilteredArguments {
    /// The remaining arguments, which clap then parses.
    pub(crate) arguments: Vec<OsString>,
    /// The features enabled by `--enable-feature`.
    pub(crate) features: Features,
    /// Warnings about flags that have no effect.
    pub(crate) notes: Vec<String>,
    /// Whether there was no subcommand, so that the process stands in for Prometheus.
    pub(crate) emulates_prometheus: bool,
}

impl FilteredArguments {
    fn has(&self, flag: &str) -> bool {
        let mut texts = self.arguments.iter().filter_map(|text| text.to_str());
        texts.any(|text| text.split('=').next() == Some(flag))
    }
}

/// Filters the arguments of `run`, or of no subcommand. They begin with the program's name.
pub(crate) fn filter(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<FilteredArguments, String> {
    let mut rest: VecDeque<OsString> = arguments.into_iter().collect();
    let mut filtered = FilteredArguments::default();
    if rest
        .get(1)
        .is_some_and(crate::prometheus_mode::is_prometheus_command_line)
    {
        filtered.emulates_prometheus = true;
        rest.insert(1, "run".into());
    }
    if rest.get(1).is_none_or(|command| command != "run") {
        filtered.arguments = rest.into();
        return Ok(filtered);
    }
    let mut features = Vec::new();
    let mut is_agent = false;
    let mut volume = None;
    while let Some(argument) = rest.pop_front() {
        let Some(flag) = argument.to_str().and_then(|text| text.strip_prefix("--")) else {
            filtered.arguments.push(argument);
            continue;
        };
        let (name, given) = flag
            .split_once('=')
            .map_or((flag, None), |(a, b)| (a, Some(b)));
        let mut value = || {
            let is_value = |next: &mut OsString| !next.as_encoded_bytes().starts_with(b"--");
            let given = given.map(str::to_owned);
            given.or_else(|| rest.pop_front_if(is_value)?.into_string().ok())
        };
        let switch = name.strip_prefix("no-").unwrap_or(name);
        let of_server = REFUSED_PREFIXES
            .iter()
            .find(|(start, _)| switch.starts_with(start));
        let ignored = NO_EFFECT_FLAGS
            .iter()
            .find(|(ignored, _)| *ignored == switch);
        match (name, of_server) {
            _ if OTLP_RECEIVER_FLAGS.contains(&name) => return Err(otlp_unsupported_message(name)),
            _ if switch != name
                && (SWITCHES.contains(&switch) || OTLP_RECEIVER_FLAGS.contains(&switch)) => {}
            _ if given == Some("")
                && MAY_BE_EMPTY.contains(&name)
                && filtered.emulates_prometheus => {}
            (_, Some((_, reason))) if !filtered.emulates_prometheus => {
                return Err(format!(
                    "--{name} is a flag of a Prometheus server: {reason}"
                ));
            }
            ("storage.tsdb.path", _) => volume = value(),
            ("agent", _) if filtered.emulates_prometheus => is_agent = true,
            ("enable-feature", _) => {
                features.extend(value().unwrap_or_default().split(',').map(str::to_owned));
            }
            _ if of_server.is_some() || ignored.is_some() => {
                if ignored.is_none_or(|(_, has_value)| *has_value) {
                    value();
                }
                filtered.notes.push(format!("--{name} has no effect here"));
            }
            _ => filtered.arguments.push(argument),
        }
    }
    features
        .iter()
        .for_each(|feature| enable(feature, &mut filtered));
    if !filtered.has("--storage.path") && !filtered.has("--storage.agent.path") {
        let flag = volume.map(|path| format!("--storage.path={path}").into());
        filtered.arguments.extend(flag);
    }
    if filtered.emulates_prometheus {
        apply_prometheus_features(&features, is_agent, &mut filtered)?;
    }
    Ok(filtered)
}

fn otlp_unsupported_message(flag: &str) -> String {
    format!("--{flag}: no metrics are received by OTLP: send remote write, and leave it out")
}

/// Applies the features that `run` ignores, and that decide which series Prometheus sends.
fn apply_prometheus_features(
    features: &[String],
    is_agent: bool,
    filtered: &mut FilteredArguments,
) -> Result<(), String> {
    let has = |name: &str| features.iter().any(|feature| feature == name);
    if let Some(feature) = OTLP_RECEIVER_FLAGS.into_iter().find(|name| has(name)) {
        return Err(otlp_unsupported_message(&format!(
            "enable-feature={feature}"
        )));
    }
    if has("remote-write-receiver") {
        let flag = "--web.enable-remote-write-receiver";
        filtered
            .notes
            .retain(|note| !note.contains("=remote-write-receiver "));
        filtered.arguments.retain(|argument| argument != flag);
        filtered.arguments.push(flag.into());
    }
    if has("native-histograms") {
        filtered.features = filtered.features.with_native_histograms();
    }
    match (is_agent, has("agent")) {
        (true, _) => {}
        // Only Prometheus 2 enables agent mode with a feature flag.
        (false, true) => {
            filtered.features = filtered
                .features
                .as_prometheus_2(!has("no-default-scrape-port"));
        }
        (false, false) => filtered.notes.push(
            "without --agent Prometheus would keep samples and answer queries; ringscrape only \
             sends them to `remote_write`"
                .to_owned(),
        ),
    }
    Ok(())
}

fn enable(feature: &str, filtered: &mut FilteredArguments) {
    match feature {
        "" => {}
        "auto-reload-config" if filtered.has("--config.auto-reload") => {}
        "auto-reload-config" => filtered.arguments.push("--config.auto-reload".into()),
        built_in if FEATURES_BUILT_IN.contains(&built_in) => {}
        known if filtered.features.enable(known) => {}
        other => {
            let note = format!("--enable-feature={other} has no effect here");
            filtered.notes.push(note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filtered(line: &str) -> Result<FilteredArguments, String> {
        filter(line.split(' ').map(OsString::from))
    }

    #[test]
    fn flags_without_effect_are_removed_with_a_note() {
        let line = "ringscrape run --agent --config.file a.yml --web.console.templates=/x \
                    --web.max-connections 5 --no-storage.agent.wal-compression --log.level=info";
        let filtered = filtered(line).unwrap();
        let left = "ringscrape run --config.file a.yml --log.level=info";
        assert!(filtered.arguments.iter().eq(left.split(' ')));
        let named = ["agent", "web.console.templates", "web.max-connections"];
        for (note, name) in filtered.notes.iter().zip(named) {
            assert_eq!(*note, format!("--{name} has no effect here"));
        }
        assert_eq!(filtered.notes.len(), 4);
    }

    #[test]
    fn flags_of_a_server_are_refused_with_what_to_do() {
        for (flag, says) in [
            ("--storage.tsdb.path=/data", "--storage.path"),
            (
                "--storage.tsdb.retention.time=15d",
                "--storage.retention-hours",
            ),
            ("--query.timeout=1m", "leave it out"),
            ("--web.enable-otlp-receiver", "no metrics are received"),
        ] {
            let reason = filtered(&format!("ringscrape run {flag}")).unwrap_err();
            assert!(reason.contains(says), "{reason}");
        }
    }

    #[test]
    fn features_are_on_or_named() {
        let line = "ringscrape run --enable-feature=exemplar-storage,auto-reload-config,promql-x";
        let filtered = filtered(line).unwrap();
        assert_eq!(filtered.arguments[2..], ["--config.auto-reload"]);
        assert_eq!(
            filtered.notes,
            ["--enable-feature=promql-x has no effect here"]
        );
    }

    #[test]
    fn other_commands_are_left_alone() {
        let line = "ringscrape wal stats --storage.tsdb.path";
        assert_eq!(filtered(line).unwrap().arguments.len(), 4);
        assert!(
            !filtered("ringscrape --version")
                .unwrap()
                .emulates_prometheus
        );
    }

    #[test]
    fn without_a_subcommand_the_flags_of_a_server_are_named_and_its_volume_is_used() {
        let line = "ringscrape --storage.tsdb.retention.time 15d --storage.tsdb.no-lockfile \
                    --storage.tsdb.path /data --no-web.enable-lifecycle --web.external-url=";
        let server = filtered(line).unwrap();
        assert_eq!(server.arguments[1..], ["run", "--storage.path=/data"]);
        assert!(server.notes[2].contains("without --agent"), "{server:?}");
        let line = "ringscrape --storage.tsdb.path=/a --agent --storage.agent.path=/b";
        let agent = filtered(line).unwrap();
        assert_eq!(agent.arguments[1..], ["run", "--storage.agent.path=/b"]);
        assert!(agent.notes.is_empty(), "{agent:?}");
        for flag in [
            "web.enable-otlp-receiver",
            "enable-feature=agent,otlp-write-receiver",
        ] {
            assert!(filtered(&format!("ringscrape --{flag}")).is_err(), "{flag}");
        }
        let relay = filtered("ringscrape --enable-feature=agent,remote-write-receiver").unwrap();
        assert_eq!(relay.arguments[2..], ["--web.enable-remote-write-receiver"]);
        assert!(relay.notes.is_empty(), "{relay:?}");
    }
}
