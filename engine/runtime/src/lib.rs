//! What threads ask of the system: what time it is, and that a task is run.

pub mod background;
pub mod clock;
pub mod task;
