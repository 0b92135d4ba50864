//! Encodes records as OTLP metrics, and reads such requests and their responses.
//!
//! 1. A `catalog` has the labels of a block as attributes. It outlives a record, as `endings` do.
//! 2. `meaning` finds a series' family among those of its own record.
//! 3. `gather` makes points of the samples, with `origins` for their resources and scopes, and
//!    `values` and `native` for their numbers.
//! 4. The resulting `plan` is written to one `request` or several.
//!
//! Sources: opentelemetry-proto, metrics.proto; opentelemetry-specification,
//! specification/compatibility/prometheus_and_openmetrics.md.

pub(crate) mod body;
pub(crate) mod catalog;
pub(crate) mod endings;
pub(crate) mod gather;
mod meaning;
mod native;
mod origins;
pub(crate) mod plan;
pub(crate) mod request;
pub(crate) mod response;
mod values;
mod wire;
