//! Tests the remote write sender against simple reference models and receivers with scripted
//! responses.

mod anything;
mod bench;
mod construct;
mod decode;
mod derive;
mod encode;
mod end_to_end;
mod from_log;
mod held;
mod lag;
mod log;
mod metadata;
mod model;
mod pace;
mod partial;
mod post;
mod queue;
mod refusals;
mod request;
mod rules;
mod simulation;
mod unreadable;
mod v2;
mod v2_queue;
