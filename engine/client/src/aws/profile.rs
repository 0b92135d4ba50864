//! Reads profiles from AWS's shared `credentials` and `config` files.

use ringscrape_model::http_client::Secret;

/// The contents of the `credentials` and `config` files. The first takes precedence.
pub(super) struct Profiles(pub(super) [Secret; 2]);

impl Profiles {
    /// The keys and values of a profile.
    pub(super) fn entries(&self, profile: &str) -> Vec<(&str, &str)> {
        let mut entries = Vec::new();
        let mut is_inside = false;
        for line in self.0.iter().flat_map(|text| text.expose().lines()) {
            let line = [" #", " ;"]
                .iter()
                .fold(line, |line, mark| line.split(mark).next().unwrap_or(line))
                .trim();
            if let Some(title) = line.strip_prefix('[') {
                let title = title.trim_end_matches(']').trim();
                is_inside = title.strip_prefix("profile ").unwrap_or(title).trim() == profile;
            } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
                entries.push((key.trim(), value.trim().trim_matches('"')));
            }
        }
        entries
    }

    pub(super) fn value(&self, profile: &str, key: &str) -> Option<&str> {
        let mut entries = self.entries(profile).into_iter();
        entries
            .find(|(name, value)| name.eq_ignore_ascii_case(key) && !value.is_empty())
            .map(|(_, value)| value)
    }
}
