//! Makes the identity under which an unnamed endpoint's position in the log is stored.

use ringscrape_model::http_client::without_user;
use ringscrape_model::routing::split_backlog;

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

/// Returns what unnamed endpoints with one URL have in common: the identity without its numbers.
pub(crate) fn stem(identity: &str) -> String {
    let configured = split_backlog(identity).0;
    let parts = (configured.strip_suffix(')')).and_then(|rest| rest.rsplit_once(" ("));
    let parts = parts.filter(|(url, nth)| url.contains("://") && nth.parse::<u32>().is_ok());
    parts.map_or(&*configured, |(url, _)| url).to_owned()
}
