//! Reads the WAL of Prometheus in agent mode, or of Alloy, as scrapes to send.
//!
//! `files` finds the files, `pages` splits them into records, `record` decodes those, and `scrapes`
//! groups the samples. `agent_log` combines these steps. Damage is reported and skipped.
//!
//! Source: <https://github.com/prometheus/prometheus/blob/main/tsdb/docs/format/wal.md> for pages
//! and record types up to 4, <https://pkg.go.dev/github.com/prometheus/prometheus/tsdb/record> for
//! newer ones.

pub mod agent_log;
mod bytes;
pub mod files;
mod histogram;
pub mod pages;
pub mod record;
pub mod scrapes;
