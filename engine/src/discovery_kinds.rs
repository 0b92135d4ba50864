//! Registers the kinds of discovery that other crates define.

use ringscrape_discovery::register;

/// Registers all kinds. Call it before reading a configuration; `run` does so itself.
pub fn register_kinds() {
    register(ringscrape_providers::KINDS);
    register(ringscrape_kubernetes::KINDS);
}
