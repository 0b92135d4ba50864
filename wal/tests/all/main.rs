//! Tests the WAL through its public API, in one binary.
#![allow(unreachable_pub, clippy::unwrap_used)]

mod backlog;
mod common;
mod damage;
mod endpoint_caps;
mod import;
mod live;
mod past;
mod roundtrip;
mod thin;
mod tools;
