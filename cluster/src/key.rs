//! Re-exports the target key, the stable hash that identifies a target here and in the engine.

pub use ringscrape_base::key::TargetKey;
