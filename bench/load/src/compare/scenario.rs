//! Names the loads that `--scenario` chooses from.

use clap::ValueEnum;
use clap::builder::PossibleValue;

/// A load whose size, shape and interval are fixed, so that runs can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// 1,000 targets with 1,000 series each, scraped every 10s.
    #[value(name = "1000x1000")]
    Wide,
    /// 5,000 targets with 100 series each, scraped every 10s.
    #[value(name = "5000x100")]
    Many,
    /// 10 kube-state-metrics targets with 100,000 series each, scraped every 15s.
    #[value(name = "ksm")]
    Ksm,
    /// 200 targets with 1,000 series each, scraped every 10s; 5% of the series are replaced per
    /// scrape.
    #[value(name = "churn")]
    Churn,
    /// Like `1000x1000`, but no two targets share a label set.
    #[value(name = "unlike")]
    Unlike,
    /// Like `unlike`, with long labels and full-precision values, 95% of which change per scrape.
    #[value(name = "busy")]
    Busy,
    /// Like `1000x1000`, but scraped over HTTPS.
    #[value(name = "1000x1000-https")]
    WideHttps,
    /// 100,000 targets with 10 series each, scraped every 30s; for agents limited to 16,000 open
    /// files.
    #[value(name = "100000x10")]
    Small,
}

/// A load of recorded programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Replay {
    /// 700 targets that replay the node exporter, Prometheus, etcd and VictoriaMetrics, or the
    /// programs of --pages, scraped every 10s.
    #[value(name = "real")]
    Text,
    /// Like `real`, with a receiver that takes only snappy.
    #[value(name = "real-snappy")]
    Snappy,
    /// Like `real`, scraped as protobuf where program and agent can.
    #[value(name = "real-protobuf")]
    Protobuf,
    /// One load for each program that ringscrape was not tuned on: kube-apiserver and the
    /// Python client, or those of --pages.
    #[value(name = "real-others")]
    Others,
}

/// A load that the agents aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Aggregation {
    /// Like `1000x1000`, sent as `sum without (instance, pod)` of every second scrape. The rule is
    /// vmagent's way to say that. Prometheus is left out.
    #[value(name = "aggregate")]
    Sum,
    /// Like `aggregate`, with the output `total`, which remembers each series.
    #[value(name = "aggregate-total")]
    Total,
}

/// How one run differs from the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Setting {
    #[default]
    Plain,
    ManyCores,
    Rules,
    SecondVersion,
    Otlp,
    /// That of the scenario `push`.
    Relay,
}

impl Setting {
    /// Each with the name of its column.
    pub(super) const ALL: [(&str, Self); 5] = [
        ("plain", Self::Plain),
        ("64-cores", Self::ManyCores),
        ("rules", Self::Rules),
        ("remote-write-2.0", Self::SecondVersion),
        ("otlp", Self::Otlp),
    ];
}

/// Any value of `--scenario`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Generated(Scenario),
    Replayed(Replay),
    Aggregated(Aggregation),
    Company,
    /// `Company` with each [`Setting`].
    Settings,
    /// `Scenario::Wide`, which the agents get by remote write.
    Push,
}

impl Choice {
    pub(super) fn all() -> impl Iterator<Item = Choice> {
        let generated = Scenario::value_variants()
            .iter()
            .copied()
            .map(Self::Generated);
        let replayed = Replay::value_variants().iter().copied().map(Self::Replayed);
        let aggregated = Aggregation::value_variants()
            .iter()
            .copied()
            .map(Self::Aggregated);
        generated.chain(replayed).chain(aggregated).chain([
            Self::Company,
            Self::Settings,
            Self::Push,
        ])
    }

    /// The name on the command line, with its help.
    pub(super) fn value(self) -> PossibleValue {
        let value = match self {
            Self::Generated(scenario) => scenario.to_possible_value(),
            Self::Replayed(replay) => replay.to_possible_value(),
            Self::Aggregated(aggregation) => aggregation.to_possible_value(),
            Self::Company => Some(PossibleValue::new("company").help(
                "About 920 targets of 150 programs with 875,000 series, scraped every 15s, while \
                 pods are replaced. --targets scales the nodes and services",
            )),
            Self::Settings => Some(PossibleValue::new("company-settings").help(
                "Like `company`, for the first agent, which must be ringscrape: plain, with up to \
                 64 shards, with four rules, with remote write 2.0 and with OTLP",
            )),
            Self::Push => Some(PossibleValue::new("push").help(
                "Like `1000x1000`, but a Prometheus agent from PATH scrapes the targets, and each \
                 agent relays its remote write",
            )),
        };
        value.expect("BUG: a scenario has no command-line name")
    }

    pub(super) fn name(self) -> String {
        self.value().get_name().to_owned()
    }
}
