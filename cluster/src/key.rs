//! Re-exports the target key, the stable hash that identifies a target both in this crate and in
//! the scrape engine.

pub use ringscrape_base::key::TargetKey;
