//! Defines the types that all crates of the engine share: labels, relabelling rules and settings.

pub mod cloud;
mod compat;
#[doc(hidden)]
pub mod division;
mod expression;
pub mod http_client;
#[doc(hidden)]
pub mod interrupt;
#[doc(hidden)]
pub mod job_options;
#[doc(hidden)]
pub mod job_settings;
pub mod labels;
pub mod names;
pub mod networks;
#[doc(hidden)]
pub mod otlp;
pub mod relabel;
#[doc(hidden)]
pub mod routing;
mod secret;
#[doc(hidden)]
pub mod selector;
#[doc(hidden)]
pub mod series_limits;
pub mod settings;
#[doc(hidden)]
pub mod shown;
