//! The stable key of a target, which the engine shares.

pub use ringscrape_base::key::TargetKey;
