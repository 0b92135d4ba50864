//! Clocks, tasks and background runtimes for the control plane.

pub mod background;
pub mod clock;
pub mod task;
