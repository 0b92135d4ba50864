//! Gives the cursors of endpoints that are gone to those that continue them, in any log.

use ringscrape_config::{Endpoint, unnamed_identity};
use ringscrape_wal::cursor::CursorSet;
use std::collections::HashSet;
use tracing::info;

/// An endpoint's identity, and the identities that it had before a change of its configuration.
#[derive(Debug, Clone, Default)]
pub(super) struct Identities {
    pub(super) identity: String,
    pub(super) former: Vec<Box<str>>,
    /// What its identity would be without a name, if that is among `former` although nobody said
    /// so.
    pub(super) unnamed: String,
}

/// What has become of an endpoint's cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Continued {
    Unchanged,
    /// It was the cursor of this identity.
    Renamed(Box<str>),
    /// It was merged with another, so a queue must begin at it anew.
    Merged,
}

/// Leaves out each former identity that is configured, or that an earlier endpoint also had.
pub(super) fn identities<'a>(all: impl Iterator<Item = &'a Endpoint> + Clone) -> Vec<Identities> {
    let mut claimed: HashSet<&str> = all.clone().map(|one| one.identity.as_str()).collect();
    let of = |endpoint: &'a Endpoint| {
        let former = endpoint.former_identities.iter().map(String::as_str);
        let free = former.filter(|former| claimed.insert(*former));
        Identities {
            identity: endpoint.identity.clone(),
            former: free.map(Box::from).collect(),
            unnamed: Some(unnamed_identity(&endpoint.url, &endpoint.headers))
                .filter(|it| !endpoint.settings().former_names.contains(it))
                .unwrap_or_default(),
        }
    };
    all.map(of).collect()
}

/// Gives each endpoint the cursors of its former identities.
pub(super) fn continue_cursors(all: &[Identities], cursors: &mut CursorSet) -> Vec<Continued> {
    let continued = Vec::from_iter(all.iter().map(|one| continue_cursor(one, cursors)));
    for one in all {
        if cursors.get(&one.identity).is_none() {
            cursors.give_back(&one.identity);
        }
    }
    continued
}

fn continue_cursor(one: &Identities, cursors: &mut CursorSet) -> Continued {
    let mut continued = Continued::Unchanged;
    for from in &one.former {
        // An unnamed endpoint that ran beside this one may have had another owner.
        if cursors.rename(from, &one.identity) {
            continued = Continued::Renamed(from.clone());
        } else if **from != *one.unnamed && cursors.take_over(from, &one.identity) {
            continued = Continued::Merged;
        } else {
            continue;
        }
        info!(
            endpoint = one.identity,
            before = &**from,
            "the endpoint continues another; resuming from that one's position in the WAL"
        );
    }
    continued
}
