//! Serves targets that number their scrapes, and records who scraped them when.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::evidence::{Ms, Scrape, exposed};
use super::plan::{Fault, Kind};
use crate::error::Error;
use crate::http::request::Request;
use crate::http::server::{Delivery, Handler, Reply, Settings, serve};
use crate::http::thread::ServerThread;

/// The faults that are in force, shared with the servers' threads.
#[derive(Clone, Default)]
pub(super) struct Active(Arc<Mutex<Vec<Fault>>>);

impl Active {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<Fault>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The fault of this kind that currently affects `node`, if any.
    pub(super) fn find(&self, kind: Kind, node: usize) -> Option<Fault> {
        let hits = |fault: &Fault| fault.kind == kind && [0, node].contains(&fault.node);
        self.lock().iter().copied().find(hits)
    }
}

/// Reads the requesting node's number and its configuration version from a bearer token such as
/// `3.1`.
pub(super) fn sender(request: &Request<'_>) -> Option<(usize, u32)> {
    let text = std::str::from_utf8(request.headers.authorization).ok()?;
    let (node, rollout) = text.strip_prefix("Bearer ")?.split_once('.')?;
    Some((node.parse().ok()?, rollout.parse().ok()?))
}

/// A reply that closes the connection without sending a response.
pub(super) fn hang_up() -> Reply {
    Reply {
        delivery: Delivery::HangUp,
        ..Reply::new("200 OK", "text/plain", b"")
    }
}

/// Runs an HTTP server with `handler` on its own thread, which returns the handler when it is
/// stopped.
pub(super) fn spawn<H: Handler + Send + 'static>(
    name: &'static str,
    listener: TcpListener,
    mut handler: H,
) -> Result<ServerThread<H>, Error> {
    let settings = Settings {
        tls: None,
        body_bytes_max: 16 << 20,
        coalesce: Duration::ZERO,
    };
    ServerThread::spawn(name, move |stop| {
        serve(vec![listener], &mut handler, settings, stop).map(|()| handler)
    })
}

/// Serves all targets, each at the path `/URL_VERSION/TARGET`. Recorded times count from the Unix
/// epoch.
#[derive(Default)]
pub(super) struct Exporters {
    active: Active,
    numbers: BTreeMap<usize, u64>,
    pub(super) scrapes: Vec<Scrape>,
}

impl Exporters {
    pub(super) fn new(active: Active) -> Exporters {
        Exporters {
            active,
            ..Exporters::default()
        }
    }

    fn scrape(&mut self, request: &Request<'_>) -> Option<Scrape> {
        let (url, target) = request.path.strip_prefix('/')?.split_once('/')?;
        let url = url.parse().ok()?;
        let target = target.parse().ok()?;
        let (node, rollout) = sender(request)?;
        let number = self
            .active
            .find(Kind::Unreachable, node)
            .is_none()
            .then(|| {
                let number = self.numbers.entry(target).or_default();
                *number += 1;
                *number
            });
        let at = (request.arrival_ns / 1_000_000) as Ms;
        Some(Scrape {
            target,
            number,
            at,
            node,
            rollout,
            url,
        })
    }
}

impl Handler for Exporters {
    fn respond(&mut self, request: &Request<'_>) -> Reply {
        let Some(scrape) = self.scrape(request) else {
            return Reply::new("404 Not Found", "text/plain", b"");
        };
        self.scrapes.push(scrape);
        let Some(number) = scrape.number else {
            return hang_up();
        };
        let names = exposed(scrape.target, number);
        let body: String = names
            .iter()
            .map(|name| format!("{name} {number}\n"))
            .collect();
        Reply::new("200 OK", "text/plain; version=0.0.4", body.as_bytes())
    }

    fn completed(&mut self, _token: u64) {}
}
