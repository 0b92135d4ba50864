//! Obtains the credentials for a running scrape, then starts its fetch.

use crate::Fetcher;
use crate::mailbox::FromShard;
use crate::scrapes::Scrapes;
use crate::targets::{Host, TargetEntry};
use ringscrape_fetch::{Access, FetchError, FetchRequest, Phase, Transport};
use std::sync::Arc;

impl Scrapes {
    /// Starts the fetch of a running scrape, or makes it wait for credentials.
    pub(super) fn connect(&mut self, fetcher: &mut Fetcher, index: usize) {
        let now_ms = self.now.monotonic_ns / 1_000_000;
        let entry = &mut self.targets.slab[index];
        entry.wait_for(None);
        let access = match &entry.link.client {
            None => None,
            Some(client) => match self.targets.clients.access(client, index, now_ms) {
                None => return entry.wait_for(Some(Phase::Credentials)),
                Some(Err(reason)) => return self.finish(index, Err(FetchError::Access(reason))),
                Some(Ok(access)) => Some(access),
            },
        };
        let request = self
            .targets
            .request(index)
            .map_err(|message| FetchError::Body {
                cause: "url",
                message,
            });
        let entry = &mut self.targets.slab[index];
        let request = match request.and_then(|request| entry.with_access(request, access)) {
            Ok(request) => request,
            Err(error) => return self.fetch_failed(index, error),
        };
        let host = entry.link.host.take().unwrap_or_else(|| {
            let url = entry.target.url_parts();
            Host::new(&url.host, url.port)
        });
        match entry.link.host.insert(host) {
            Host::Address(addresses) => {
                let addresses = addresses.clone();
                fetcher.start(index as u32, request, addresses, self.now, self);
            }
            Host::Name(name) => {
                let name = name.clone();
                self.fetch_by_name(fetcher, index, request, &name);
            }
        }
    }

    /// Fails a scrape. If a redirect or proxy has shown that an `http` target needs the job's TLS
    /// settings, restarts the scrape with them instead.
    pub(super) fn fetch_failed(&mut self, index: usize, error: FetchError) {
        match (error, self.targets.slab.get_mut(index)) {
            (FetchError::NeedsTls, Some(entry)) => {
                entry.link.client = self.targets.clients.of(&entry.target, true);
                entry.wait_for(Some(Phase::Credentials));
                self.targets.clients.woken.push(index);
            }
            (error, _) => self.finish(index, Err(error)),
        }
    }

    /// Continues the scrapes that waited for credentials, and sends pending refresh requests.
    pub(super) fn poll_clients(&mut self, fetcher: &mut Fetcher) {
        for index in self
            .targets
            .clients
            .take_woken(self.now.monotonic_ns / 1_000_000)
        {
            let running = self
                .targets
                .slab
                .get(index)
                .and_then(|entry| entry.running.as_ref());
            if running.is_some_and(|running| running.waits_for == Some(Phase::Credentials)) {
                self.connect(fetcher, index);
            }
        }
        let pending = &mut self.targets.clients.pending;
        while let Some(key) = pending.front()
            && self
                .reports
                .try_send((self.shard, FromShard::Access(key.clone())))
                .is_ok()
        {
            pending.pop_front();
        }
    }
}

impl TargetEntry {
    fn wait_for(&mut self, phase: Option<Phase>) {
        if let Some(running) = &mut self.running {
            running.waits_for = phase;
        }
    }

    /// Returns the target's HTTP request. Rebuilds the request and the host if the credentials or
    /// TLS settings in `access` have changed.
    fn with_access(
        &mut self,
        mut request: Arc<FetchRequest>,
        access: Option<Arc<Access>>,
    ) -> Result<Arc<FetchRequest>, FetchError> {
        if request.access().map(Arc::as_ptr) != access.as_ref().map(Arc::as_ptr) {
            request = Arc::new(FetchRequest::clone(&request).via(Transport {
                is_https: self.target.is_https(),
                unix_socket: self.target.url.unix_socket.clone(),
                access,
            })?);
            self.link.request = Some(request.clone());
            if !request.is_direct() {
                let (host, port) = request.peer();
                self.link.host = Some(Host::new(host, port));
            }
        }
        Ok(request)
    }
}
