//! Clocks, tasks and background runtimes for the control plane.

#![forbid(unsafe_code)]

pub mod background;
pub mod clock;
#[doc(hidden)]
pub mod revision;
pub mod task;
