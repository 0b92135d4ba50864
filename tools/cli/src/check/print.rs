//! `check config --print`: prints a configuration and its `scrape_config_files` with secrets
//! hidden.

use ringscrape_api::configs::without_secrets;
use ringscrape_config::{Config, files_matching, text};
use std::path::Path;

/// Writes one YAML document per file to standard output.
pub(super) fn print(file: &Path, config: &Config) -> Result<(), String> {
    let more = config
        .scrape_config_files
        .iter()
        .flat_map(|pattern| files_matching(pattern));
    for path in std::iter::once(file.to_owned()).chain(more) {
        let shown = text::read(&path).and_then(|text| without_secrets(&text));
        let shown = shown.map_err(|cause| format!("{}: {cause}", path.display()))?;
        crate::terminal::write(&format!("--- # {path:?}\n{shown}"))
            .map_err(|error| format!("cannot write: {error}"))?;
    }
    Ok(())
}
