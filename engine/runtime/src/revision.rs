//! Holds the commit that the program was built from.
//!
//! The program sets it when it starts. As a constant here, each commit would rebuild most crates.

use std::sync::OnceLock;

static REVISION: OnceLock<&'static str> = OnceLock::new();

/// Sets the revision, unless it is set already.
pub fn set(revision: &'static str) {
    REVISION.get_or_init(|| revision);
}

/// The revision, which is empty in another program that embeds the engine.
pub fn get() -> &'static str {
    REVISION.get().copied().unwrap_or_default()
}

/// The version with the revision as its build metadata, such as `1.2.3+abc1234`.
pub fn with_version() -> String {
    match get() {
        "" => env!("CARGO_PKG_VERSION").to_owned(),
        revision => format!("{}+{revision:.12}", env!("CARGO_PKG_VERSION")),
    }
}
