//! Defines the settings of an endpoint that takes OTLP instead of remote write.

use crate::labels::Labels;
use crate::relabel::Rules;

/// The label that gives `write_relabel_configs` the name of the histogram or summary to which a
/// series belongs.
pub const FAMILY_LABEL: &str = "__family__";

/// Whether a rule has `FAMILY_LABEL` among its sources.
pub fn reads_family(rules: &Rules) -> bool {
    let sources = rules.configs().flat_map(|rule| &rule.source_labels);
    sources.flatten().any(|name| name == FAMILY_LABEL)
}

/// The settings that make an endpoint send the same data as the OpenTelemetry Collector would.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conversion {
    /// `resource`.
    pub resource: Option<Resource>,
    /// `start_time_metrics`.
    pub start_time_metrics: Vec<String>,
    /// Whether `translation_strategy` is the one that adds suffixes; `None` if that key is not set.
    pub adds_suffixes: Option<bool>,
}

/// How the OTLP resource of a target is built.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resource {
    /// The labels that are moved from the data points to the resource.
    pub labels: Vec<String>,
    /// `attributes` and `attribute_list`.
    pub attributes: Labels,
    /// `relabel_configs`.
    pub rules: Rules,
    /// `separate_timestamped`.
    pub separates_timestamped: bool,
}

/// How OTLP is sent to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Otlp {
    /// `protocol`.
    pub transport: Transport,
    /// `compression`.
    pub encoding: Encoding,
    /// `queue_config.max_bytes_per_send`: the size of a request before compression.
    pub bytes_per_send_max: usize,
    /// `round_robin_dns`, for gRPC: whether the targets are spread over the addresses of the host.
    pub spreads_targets: bool,
}

/// The protocol that carries OTLP requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Transport {
    Http,
    Grpc,
}

impl Transport {
    /// The value of `protocol`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "otlp/http",
            Self::Grpc => "otlp/grpc",
        }
    }
}

/// How a request is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Encoding {
    Gzip,
    Zstd,
    None,
}

impl Encoding {
    /// The value of `compression`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::None => "none",
        }
    }
}
