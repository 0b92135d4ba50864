//! `check config --print`: prints a configuration and its `scrape_config_files` with secrets
//! hidden.

use ringscrape_engine::api::configs::without_secrets;
use ringscrape_engine::config::{Config, files_matching, text};
use std::io::Write;
use std::path::Path;

/// Writes one YAML document per file to standard output.
pub(super) fn print(file: &Path, config: &Config) -> Result<(), String> {
    let more = config
        .scrape_config_files
        .iter()
        .flat_map(|pattern| files_matching(pattern));
    for path in std::iter::once(file.to_owned()).chain(more) {
        let bytes = std::fs::read(&path).map_err(|error| error.to_string());
        let shown = bytes.and_then(|bytes| without_secrets(&text::decode(&bytes)?));
        let shown = shown.map_err(|cause| format!("{}: {cause}", path.display()))?;
        write!(std::io::stdout(), "--- # {path:?}\n{shown}")
            .map_err(|error| format!("cannot write: {error}"))?;
    }
    Ok(())
}
