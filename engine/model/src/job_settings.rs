//! Defines the settings of a job for which the released `ScrapeRules` has no field.

use crate::job_options::JobOptions;
use crate::series_limits::SeriesLimits;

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
    pub stores_attributes: bool,
}
