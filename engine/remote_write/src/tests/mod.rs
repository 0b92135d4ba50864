//! Tests the remote write sender against simple reference models and receivers with scripted
//! responses.

mod anything;
mod arrival;
mod backlog;
mod bench;
mod catch_up;
mod compress;
mod compress_choice;
mod decode;
mod derive;
mod encode;
mod end_to_end;
mod from_log;
mod held;
mod lag;
mod log;
mod metadata;
pub(crate) mod model;
mod pace;
mod partial;
mod post;
mod queue;
mod refusals;
mod routed;
mod rules;
mod simulation;
mod spread;
mod suspects;
mod too_old;
mod trials;
mod unreadable;
mod v2;
mod v2_queue;
