//! Defines the settings of a job and of an endpoint that can grow: every new key gets a field here.

use crate::job_options::JobOptions;
use crate::otlp::{Conversion, Otlp};
use crate::relabel::shaping::Shaping;
use crate::routing::Routing;
use crate::series_limits::SeriesLimits;
use std::sync::Arc;

/// What `ScrapeRules::settings` returns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobSettings {
    /// In which ways the job behaves like one of vmagent.
    pub options: JobOptions,
    /// The limits on a target's series.
    pub series_limits: SeriesLimits,
    /// Whether an endpoint sends its series as OTLP, for which their types must be exact.
    pub feeds_otlp: bool,
    /// Whether each block declares the families of all its series, by their final names, for OTLP.
    pub types_each_block: bool,
    /// Whether an endpoint has `resource`, for which the WAL needs the targets' attributes.
    pub logs_attributes: bool,
}

/// What `Endpoint::settings` returns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointSettings {
    /// Where the samples go and how fast.
    pub routing: Routing,
    /// Downsampling and aggregation.
    pub shaping: Option<Arc<Shaping>>,
    /// Set if the endpoint takes OTLP instead of remote write.
    pub otlp: Option<Otlp>,
    /// What is done to the series after the rules.
    pub conversion: Conversion,
    /// The former identities that the user has listed. Only these may be another tenant's.
    pub former_names: Vec<String>,
}
