//! Turns the scenarios with generated pages into loads.

use std::time::Duration;

use super::scenario::{Aggregation, Choice, Scenario};
use super::{CompareArgs, Planned};
use crate::fleet::FleetArgs;
use crate::profile::Profile;
use crate::scheme::{CYCLE, RESPONSES};

/// The size of the simulated targets' cache of response bodies when no two targets share a body.
const CACHE_UNLIKE_MIB: u32 = 768;
/// The size of the response body cache for the kube-state-metrics scenario. Its bodies are large,
/// and a small cache can be filled at startup within seconds.
const CACHE_KSM_MIB: u32 = 128;

impl Scenario {
    pub(super) fn plan(self, args: &CompareArgs) -> Planned {
        Planned {
            name: Choice::Generated(self).name(),
            fleet: self.fleet(args),
            bodies: None,
            accept: args.accept.clone(),
            rule: None,
        }
    }

    /// The targets of a generated load.
    fn fleet(self, args: &CompareArgs) -> FleetArgs {
        let (targets, series, seconds, profile) = match self {
            Scenario::Wide | Scenario::WideHttps | Scenario::Unlike => {
                (1000, 1000, 10, Profile::Node)
            }
            Scenario::Busy => (1000, 1000, 10, Profile::Busy),
            Scenario::Many => (5000, 100, 10, Profile::Node),
            Scenario::Small => (100_000, 10, 30, Profile::Node),
            Scenario::Ksm => (10, 100_000, 15, Profile::Ksm),
            Scenario::Churn => (200, 1000, 10, Profile::Churn),
        };
        let unlike = args.unlike || matches!(self, Scenario::Unlike | Scenario::Busy);
        let defaults = FleetArgs::default();
        FleetArgs {
            targets: args.targets.unwrap_or(targets),
            series: args.series.unwrap_or(series),
            scrape_interval: args.scrape_interval.unwrap_or(Duration::from_secs(seconds)),
            profile,
            unlike,
            https: self == Scenario::WideHttps,
            connections: (self == Scenario::Small).then_some(16_000),
            ports: match self {
                // Use several target ports, or the agent runs out of local ports: a closed
                // connection keeps its local port for a minute.
                Scenario::Small => 24,
                _ => defaults.ports,
            },
            // Responses repeat in a cycle. Unless the cache holds every target's whole cycle, each
            // body is rendered again for each request.
            cache_mib: match self {
                _ if unlike => CACHE_UNLIKE_MIB,
                Scenario::Ksm => CACHE_KSM_MIB,
                _ => defaults.cache_mib,
            },
            // Render the bodies at startup, since rendering them on request would add to the lag
            // measured for the agent.
            prerender: !unlike,
            ..defaults
        }
    }
}

impl Aggregation {
    /// The rule leaves out the series by which the receiver tells that no scrape is missing.
    pub(super) fn plan(self, args: &CompareArgs) -> Planned {
        let wide = Scenario::Wide.plan(args);
        let interval = format!("{}ms", 2 * wide.fleet.scrape_interval.as_millis());
        let outputs = match self {
            Aggregation::Sum => format!("[sum_samples], dedup_interval: {interval}"),
            Aggregation::Total => "[total]".to_owned(),
        };
        let rule = format!(
            "{{match: '{{__name__!~\"up|scrape_.*|{RESPONSES}|{CYCLE}\"}}', interval: {interval}, \
             without: [instance, pod], outputs: {outputs}}}"
        );
        Planned {
            name: Choice::Aggregated(self).name(),
            rule: Some(rule),
            ..wide
        }
    }
}
