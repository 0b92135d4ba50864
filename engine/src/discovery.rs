//! Re-exports the discovery framework and registers the built-in discovery kinds with it.

pub use ringscrape_discovery::*;

/// Registers all discovery kinds. Call it before reading a configuration; `run` does so itself.
pub fn register_kinds() {
    register(ringscrape_providers::KINDS);
    register(ringscrape_kubernetes::KINDS);
}
