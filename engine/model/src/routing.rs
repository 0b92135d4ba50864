//! Defines the settings that decide where an endpoint's samples go, and how fast.

use std::borrow::Cow;

/// The longest tenant id, as in Mimir and Cortex.
const TENANT_BYTES_MAX: usize = 150;
/// What [`is_tenant_id`] accepts, for messages.
pub const TENANT_ID_RULE: &str =
    "1 to 150 letters, digits and signs of !-_.*'(), and not . or .. or a name that Mimir reserves";

/// `tenant`, `spread`, `rate_limit` and `fresh_first` of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Routing {
    /// `tenant`.
    pub tenants: Option<Tenants>,
    /// Set if the endpoint is one of an entry's `urls`.
    pub spread: Option<Spread>,
    /// `rate_limit`.
    pub rate_limit: Option<RateLimit>,
    /// `fresh_first.out_of_order_time_window`.
    pub fresh_first_window_ms: Option<u64>,
}

/// How a target's tenant is found and named to the receiver.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Tenants {
    /// The target label whose value is the tenant's id.
    pub label: String,
    /// The header that carries the id.
    pub header: String,
    /// The tenant of targets without the label.
    pub default: Option<String>,
    /// The most tenants at one time in the process.
    pub count_max: u32,
}

/// How series are divided among several URLs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Spread {
    /// The identities of the endpoints of all URLs, each made by [`member_identity`].
    pub members: Vec<String>,
    /// The names in `by` or `without`.
    pub labels: Vec<String>,
    /// Whether `labels` are excluded from the choice of URL (`without`), rather than included
    /// (`by`).
    pub is_without: bool,
    /// How many URLs get each series.
    pub copies: u32,
}

/// The limits for the whole process; 0 = none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RateLimit {
    /// Samples per second.
    pub samples_per_s: u64,
    /// Compressed bytes per second.
    pub bytes_per_s: u64,
}

impl Tenants {
    /// The tenant of targets whose label has this value, which is empty if they lack the label.
    pub fn name_of<'a>(&'a self, value: &'a str) -> &'a str {
        match value {
            "" => self.default.as_deref().unwrap_or_default(),
            id => id,
        }
    }
}

/// The identity of the endpoint for one URL of the entry `name`.
pub fn member_identity(name: &str, url: &str) -> String {
    format!("{name} {url}")
}

/// The name and the URL in an identity that [`member_identity`] has made.
pub fn split_member(identity: &str) -> Option<(&str, &str)> {
    let is_url = |url: &str| url.starts_with("http://") || url.starts_with("https://");
    identity.rsplit_once(' ').filter(|(_, url)| is_url(url))
}

/// Appends a backlog number to an endpoint's `name`. A number above 1 is used if the WAL already
/// has another tenant's or user's samples under that name.
pub fn with_backlog_number(name: &str, number: u32) -> String {
    match number {
        1 => name.to_owned(),
        _ => format!("{name} [backlog {number}]"),
    }
}

/// Undoes [`with_backlog_number`]. Returns the configured identity, which is equal on all nodes,
/// and the number.
pub fn split_backlog_number(identity: &str) -> (Cow<'_, str>, u32) {
    let parts = identity.split_once(" [backlog ").and_then(|(name, rest)| {
        let (number, url) = rest.split_once(']')?;
        Some(([name, url].concat().into(), number.parse().ok()?))
    });
    parts.unwrap_or((identity.into(), 1))
}

/// Whether `id` may be sent as a tenant's id. Above all it has no `|`, which names several tenants.
///
/// Source: "Tenant ID naming" in the documentation of Cortex, and "Tenant IDs" in that of Mimir.
pub fn is_tenant_id(id: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!-_.*'()".contains(&byte);
    let reserved = [
        ".",
        "..",
        "__mimir_cluster",
        "__markers__",
        "user-index.json.gz",
    ];
    (1..=TENANT_BYTES_MAX).contains(&id.len())
        && id.bytes().all(is_allowed)
        && !reserved.contains(&id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_ids_are_tenants() {
        for id in ["team-a", "A_1.(x)!*'", &"x".repeat(150)] {
            assert!(is_tenant_id(id), "{id}");
        }
        for id in [
            "",
            "..",
            "a|b",
            "a/b",
            "a b",
            "a\r\nX: y",
            "é",
            &"x".repeat(151),
        ] {
            assert!(!is_tenant_id(id), "{id}");
        }
    }
}
