//! Passes the cursors of renamed or removed endpoints to the endpoints that continue them, in any
//! WAL.

use ringscrape_config::{EndpointConfig, unnamed_identity};
use ringscrape_wal::cursor::CursorSet;
use std::collections::HashSet;
use tracing::info;

/// An endpoint's identity, and the identities that it had before a change of its configuration.
#[derive(Debug, Clone, Default)]
pub(super) struct EndpointIdentities {
    pub(super) identity: String,
    pub(super) former: Vec<Box<str>>,
    /// The identity that the endpoint would have without a name. Empty if the configuration lists
    /// it as a former name explicitly.
    pub(super) unnamed: String,
}

/// What has become of an endpoint's cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CursorChange {
    Unchanged,
    /// The cursor was taken over from this former identity.
    Renamed(Box<str>),
    /// The cursor was merged with that of a former identity, so the queue must restart from it.
    Merged,
}

/// Each endpoint's current and former identities. A former identity is left out if it is still
/// configured, or if an earlier endpoint in the list has claimed it.
pub(super) fn identities<'a>(
    all: impl Iterator<Item = &'a EndpointConfig> + Clone,
) -> Vec<EndpointIdentities> {
    let mut claimed: HashSet<&str> = all
        .clone()
        .map(|endpoint| endpoint.identity.as_str())
        .collect();
    let of = |endpoint: &'a EndpointConfig| {
        let former = endpoint.former_identities.iter().map(String::as_str);
        let free = former.filter(|former| claimed.insert(*former));
        EndpointIdentities {
            identity: endpoint.identity.clone(),
            former: free.map(Box::from).collect(),
            unnamed: Some(unnamed_identity(&endpoint.url, &endpoint.headers))
                .filter(|unnamed| !endpoint.former_names.contains(unnamed))
                .unwrap_or_default(),
        }
    };
    all.map(of).collect()
}

/// Gives each endpoint the cursors of its former identities.
pub(super) fn continue_cursors(
    all: &[EndpointIdentities],
    cursors: &mut CursorSet,
) -> Vec<CursorChange> {
    let continued = Vec::from_iter(
        all.iter()
            .map(|identities| continue_cursor(identities, cursors)),
    );
    for identities in all {
        if cursors.get(&identities.identity).is_none() {
            cursors.give_back(&identities.identity);
        }
    }
    continued
}

fn continue_cursor(identities: &EndpointIdentities, cursors: &mut CursorSet) -> CursorChange {
    let mut continued = CursorChange::Unchanged;
    for from in &identities.former {
        // Never merge with the unnamed identity implicitly: an unnamed endpoint that ran at the
        // same time may have belonged to another configuration.
        if cursors.rename(from, &identities.identity) {
            continued = CursorChange::Renamed(from.clone());
        } else if **from != *identities.unnamed && cursors.take_over(from, &identities.identity) {
            continued = CursorChange::Merged;
        } else {
            continue;
        }
        info!(
            endpoint = identities.identity,
            before = &**from,
            "the endpoint continues another; resuming from that one's position in the WAL"
        );
    }
    continued
}
