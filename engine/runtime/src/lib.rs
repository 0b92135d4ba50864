//! Gives the control plane its clocks, tasks and background runtimes.

pub mod background;
pub mod clock;
pub mod task;
