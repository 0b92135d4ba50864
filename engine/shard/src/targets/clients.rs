//! Caches the credentials and TLS settings that the control thread has read for a shard's jobs, and
//! decides when to refresh them.
//!
//! For a frequently scraped job they are refreshed once a second, and no scrape waits for that. For
//! a rarely scraped job they are refreshed before each scrape, with no work in between.

use crate::interface::{AccessAnswer, ClientKey};
use ringscrape_fetch::Access;
use ringscrape_model::http_client::Auth;
use ringscrape_target::CompactTarget;
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// Cached credentials and TLS settings of this age are refreshed in the background when they are
/// used.
const REFRESH_MS: u64 = 1_000;
/// Once cached credentials and TLS settings are this old, scrapes wait for them to be refreshed.
const STALE_MS: u64 = 3_000;
/// The longest time that a scrape waits for refreshed credentials before it uses the cached ones,
/// so that a slow disk or token server does not stop scrapes.
const WAIT_MS_MAX: u64 = 200;
/// From this age on an OAuth 2.0 token is not reused, however long the refresh takes.
const TOKEN_REUSE_MS: u64 = 30_000;

/// The cached credentials and TLS settings shared by all targets with equal HTTP client settings.
pub(crate) type Client = Rc<RefCell<ClientState>>;

pub(crate) struct ClientState {
    key: ClientKey,
    response: Option<AccessAnswer>,
    responded_ms: u64,
    /// When the pending refresh request was sent to the control thread, if there is one.
    requested_ms: Option<u64>,
    /// Indexes of the targets whose scrapes wait for the credentials to be refreshed.
    waiting: Vec<usize>,
}

impl ClientState {
    /// Lets the next refresh fetch a new token, because a target has responded with 401.
    pub(crate) fn record_unauthorized(&self) {
        self.response
            .iter()
            .for_each(|response| response.source.note_unauthorized());
    }
}

/// A shard's cached credentials and TLS settings, for each distinct HTTP client configuration.
#[derive(Default)]
pub(crate) struct Clients {
    by_key: HashMap<ClientKey, Client>,
    /// The requests to refresh credentials that have not been sent to the control thread yet.
    pending: VecDeque<ClientKey>,
    /// For each unanswered request to refresh credentials, the time at which scrapes stop waiting
    /// for it. Earliest first.
    deadlines: VecDeque<(u64, Client)>,
    /// Indexes of the targets whose scrapes no longer have to wait for credentials.
    pub(super) woken: Vec<usize>,
}

impl Clients {
    /// Returns the cache entry for a target's credentials and TLS settings, or `None` if it uses
    /// plain HTTP with default settings. With `needs_tls`, the TLS settings are loaded even for an
    /// `http` URL.
    pub(crate) fn of(&mut self, target: &CompactTarget, needs_tls: bool) -> Option<Client> {
        let job = &target.scrape_config;
        let needs_tls = needs_tls || target.is_https();
        let is_needed =
            needs_tls || job.http_client.digest.is_some() || target.url.unix_socket.is_some();
        is_needed.then(|| {
            self.with_key(ClientKey {
                config: job.http_client.clone(),
                networks: job.rules.networks.clone(),
                needs_tls,
            })
        })
    }

    fn with_key(&mut self, key: ClientKey) -> Client {
        let state = ClientState {
            key: key.clone(),
            response: None,
            responded_ms: 0,
            requested_ms: None,
            waiting: Vec::new(),
        };
        self.by_key
            .entry(key)
            .or_insert_with(|| Rc::new(RefCell::new(state)))
            .clone()
    }

    /// The credentials to scrape with, or the error. `None` means that target `index` must wait.
    pub(crate) fn access(
        &mut self,
        client: &Client,
        index: usize,
        now_ms: u64,
    ) -> Option<Result<Arc<Access>, String>> {
        let state = &mut *client.borrow_mut();
        let age_ms = match &state.response {
            None => u64::MAX,
            Some(response) if response.is_final => 0,
            Some(_) => now_ms.saturating_sub(state.responded_ms),
        };
        if age_ms >= REFRESH_MS && state.requested_ms.is_none() {
            state.requested_ms = Some(now_ms);
            self.pending.push_back(state.key.clone());
            self.deadlines
                .push_back((now_ms + WAIT_MS_MAX, client.clone()));
        }
        // A token that was fetched for a scrape long ago may have expired.
        let may_reuse =
            !matches!(state.key.config.auth, Some(Auth::OAuth2(_))) || age_ms < TOKEN_REUSE_MS;
        let is_overdue = may_reuse
            && state
                .requested_ms
                .is_some_and(|at_ms| now_ms >= at_ms + WAIT_MS_MAX);
        match &state.response {
            Some(response) if age_ms < STALE_MS || is_overdue => Some(response.access.clone()),
            _ => {
                if state.waiting.len() == state.waiting.capacity() {
                    // A target is added again if its scrape timed out while waiting, so remove
                    // duplicates before the list grows.
                    state.waiting.sort_unstable();
                    state.waiting.dedup();
                    state.waiting.reserve(state.waiting.len());
                }
                state.waiting.push(index);
                None
            }
        }
    }

    pub(crate) fn store_response(&mut self, mut response: AccessAnswer, now_ms: u64) {
        let Some(client) = self.by_key.get(&response.key) else {
            return;
        };
        let mut state = client.borrow_mut();
        if let Some(known) = state
            .response
            .take()
            .filter(|known| known.access == response.access)
        {
            // Keep the existing `Arc` of the unchanged credentials, because a new one would make
            // every target rebuild its HTTP request.
            response.access = known.access;
        }
        state.response = Some(response);
        state.responded_ms = now_ms;
        state.requested_ms = None;
        self.woken.extend(std::mem::take(&mut state.waiting));
    }

    /// Passes the pending requests for credentials to `send`, until it returns false.
    pub(crate) fn send_pending(&mut self, send: impl Fn(&ClientKey) -> bool) {
        while self.pending.front().is_some_and(&send) {
            self.pending.pop_front();
        }
    }

    /// Removes and returns the indexes of the targets whose scrapes no longer have to wait for
    /// credentials.
    pub(crate) fn take_woken(&mut self, now_ms: u64) -> Vec<usize> {
        let is_over = |(at_ms, client): &mut (u64, Client)| {
            now_ms >= *at_ms || client.borrow().requested_ms.is_none()
        };
        while let Some((_, client)) = self.deadlines.pop_front_if(is_over) {
            self.woken.append(&mut client.borrow_mut().waiting);
        }
        std::mem::take(&mut self.woken)
    }

    /// Whether a refresh of credentials is in progress or a waiting scrape can continue, so that
    /// the shard must poll again soon.
    pub(crate) fn is_busy(&self) -> bool {
        !(self.pending.is_empty() && self.deadlines.is_empty() && self.woken.is_empty())
    }

    /// Drops the cached credentials and TLS settings that no target uses.
    pub(crate) fn sweep(&mut self) {
        self.by_key.retain(|_, client| Rc::strong_count(client) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_client::credentials::Credentials;

    #[test]
    fn scrapes_wait_for_the_first_response_and_briefly_when_the_last_is_stale() {
        let key = ClientKey {
            config: Arc::default(),
            networks: None,
            needs_tls: false,
        };
        let access = Err("missing".to_owned());
        let response = |is_final| AccessAnswer {
            key: key.clone(),
            access: access.clone(),
            is_final,
            source: Arc::new(Credentials::new(Arc::default(), None)),
        };
        let mut clients = Clients::default();
        let client = clients.with_key(key.clone());
        assert!(clients.access(&client, 1, 0).is_none());
        assert!(clients.access(&client, 2, 5_000).is_none());
        clients.store_response(response(false), 5_000);
        assert_eq!(clients.take_woken(5_000), [1, 2]);
        for (now_ms, pending) in [(5_999, 1), (6_000, 2), (6_001, 2)] {
            assert_eq!(clients.access(&client, 1, now_ms), Some(access.clone()));
            assert_eq!(clients.pending.len(), pending);
        }
        clients.store_response(response(false), 6_002);
        assert!(clients.take_woken(6_002).is_empty());
        assert!(clients.access(&client, 1, 20_000).is_none());
        assert!(clients.take_woken(20_199).is_empty());
        assert_eq!(clients.take_woken(20_200), [1]);
        assert!(clients.access(&client, 1, 20_200).is_some());
        clients.store_response(response(true), 21_000);
        clients.pending.clear();
        assert!(clients.access(&client, 1, 99_000).is_some() && !clients.is_busy());
        drop(client);
        clients.sweep();
        assert!(clients.by_key.is_empty());
    }
}
