//! Builds the identity under which an unnamed endpoint's position in the WAL is stored.

use ringscrape_model::http_client::without_user;
use ringscrape_model::routing::split_backlog_number;

/// The header that tells a receiver's tenants apart (Mimir, Cortex, Loki).
pub(crate) const TENANT_HEADER: &str = "X-Scope-OrgID";

/// Returns the identity of an unnamed endpoint: its URL without credentials, and its tenant if any.
pub fn identity(url: &str, headers: &[(String, String)]) -> String {
    let mut identity = url
        .parse()
        .map_or_else(|_| url.to_owned(), |url| without_user(url).into());
    let tenant = headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(TENANT_HEADER));
    if let Some((_, tenant)) = tenant {
        identity.push_str(&format!(" {TENANT_HEADER}={tenant}"));
    }
    identity
}

/// Returns the identity without the numbers that were appended to make it unique. All unnamed
/// endpoints with the same URL have the same result.
pub(crate) fn base_identity(identity: &str) -> String {
    let configured = split_backlog_number(identity).0;
    let parts = configured
        .strip_suffix(')')
        .and_then(|rest| rest.rsplit_once(" ("));
    let parts = parts.filter(|(url, nth)| url.contains("://") && nth.parse::<u32>().is_ok());
    parts.map_or(&*configured, |(url, _)| url).to_owned()
}
