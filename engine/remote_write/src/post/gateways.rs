//! Spreads the targets of gRPC's requests over the addresses of the receiver's name.
//!
//! Taking turns would let one gateway overtake another with the same series. So a request is
//! divided, and each target stays with its address by rendezvous hashing, on all nodes.

use super::Call;
use crate::compress::library::Compressor;
use crate::encode::wire::{TAG_FIELD_1, put_bytes};
use crate::otlp::body::{compress, uncompress};
use crate::otlp::request::resources;
use crate::otlp::response::{Answer, partial_success};
use crate::queue::outgoing::Outgoing;
use crate::queue::retry::SendResult;
use ahash::AHashSet;
use http::HeaderMap;
use ringscrape_model::otlp::Encoding;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The least time for which an address that has failed is left out.
const REST: Duration = Duration::from_secs(30);
/// Bounds `Gateways::taken`, in which a request that is never repeated leaves its hashes.
const TAKEN_MAX: usize = 1 << 17;

thread_local!(static COMPRESSOR: RefCell<Compressor> = RefCell::default());

#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// Each with the time from which it is used.
    addresses: BTreeMap<SocketAddr, Instant>,
    looked_up: Option<Instant>,
    /// The hashes of the resources that were delivered in requests which have yet to succeed.
    taken: AHashSet<u64>,
}

impl Call {
    fn gateways(&self) -> MutexGuard<'_, Gateways> {
        self.gateways.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The addresses that share the targets now. There are none if the name has only one host.
    async fn addresses(&self) -> Vec<SocketAddr> {
        let (now, last) = (Instant::now(), self.gateways().looked_up);
        if last.is_none_or(|last| now >= last + LOOKUP_INTERVAL) {
            // Other requests go on with the known addresses, but all wait for the first ones.
            self.gateways().looked_up = last.map(|_| now);
            let found = tokio::time::timeout(self.timeout, self.client.addresses(&self.url)).await;
            let mut own = self.gateways();
            own.looked_up = Some(now);
            if let Ok(Some(found)) = found {
                if own.addresses.keys().any(|one| !found.contains(one)) {
                    self.client.forget_connections();
                }
                let known = |one| (one, own.addresses.get(&one).copied().unwrap_or(now));
                own.addresses = found.into_iter().map(known).collect();
            }
        }
        let (all, now) = (&mut self.gateways().addresses, Instant::now());
        if all.values().all(|from| *from > now) {
            all.values_mut().for_each(|from| *from = now);
        }
        // A host may have an address of each family, so only one family is used.
        let of_ipv4 = all.keys().filter(|one| one.is_ipv4()).count();
        let are_several = of_ipv4.max(all.len() - of_ipv4) > 1;
        let ready = all.keys().filter(|one| are_several && all[one] <= now);
        let has_ipv4 = ready.clone().any(SocketAddr::is_ipv4);
        Vec::from_iter(ready.copied().filter(|one| one.is_ipv4() == has_ipv4))
    }

    /// Posts to each address its part of a request, unless an earlier attempt has delivered that.
    pub(super) async fn spread(
        &self,
        outgoing: &Outgoing,
        headers: HeaderMap,
        encoding: Encoding,
    ) -> SendResult {
        let (whole, addresses) = (&outgoing.request, self.addresses().await);
        let raw = (addresses.first()).and_then(|_| uncompress(&whole.body, encoding, 1 << 30));
        let Some(raw) = raw.filter(|raw| !raw.is_empty()) else {
            return self.exchange(whole, headers, None).await;
        };
        let names = Vec::from_iter(addresses.iter().map(|one| (*one, one.to_string())));
        let tenant = xxh3_64(outgoing.tenant.as_deref().unwrap_or_default().as_bytes());
        let (mut parts, mut all) = (BTreeMap::<_, (Vec<u8>, Vec<u64>)>::new(), Vec::new());
        for (target, resource) in resources(&raw) {
            let hash = xxh3_64_with_seed(resource, tenant);
            let best = (names.iter()).max_by_key(|one| xxh3_64_with_seed(one.1.as_bytes(), target));
            if let Some((address, _)) = best.filter(|_| !self.gateways().taken.contains(&hash)) {
                let (part, hashes) = parts.entry(*address).or_default();
                put_bytes(part, TAG_FIELD_1, resource);
                hashes.push(hash);
            }
            all.push(hash);
        }
        let calls = parts.into_iter().map(|(address, (part, hashes))| {
            let (mut request, headers, began) = (whole.clone(), headers.clone(), Instant::now());
            if part.len() < raw.len() {
                request.body = COMPRESSOR.with_borrow_mut(|own| compress(&part, encoding, own));
            }
            async move {
                let result = self.exchange(&request, headers, Some(address)).await;
                let mut own = self.gateways();
                match result.status() {
                    // A partial success is repeated, because its count would otherwise be lost.
                    Some(200) if !super::failed::is_failure(&result) => own.taken.extend(hashes),
                    Some(200..=299 | 400 | 413 | 429) => {}
                    Some(_) if request.attempt < 2 || outgoing.fails_alone => {}
                    // One that hangs must not hold the others up for much of the time.
                    _ => _ = (own.addresses).insert(address, began + REST + 10 * began.elapsed()),
                }
                result
            }
        });
        let result = combined(futures_util::future::join_all(calls).await);
        let taken = &mut self.gateways().taken;
        if taken.len() > TAKEN_MAX {
            taken.clear();
        } else if result.status() == Some(200) {
            all.iter().for_each(|hash| _ = taken.remove(hash));
        }
        result
    }
}

/// The result of a request, from those of its parts. One that asks for a retry goes first, so that
/// a refusal of one part cannot drop another that has not arrived.
fn combined(results: Vec<SendResult>) -> SendResult {
    let mut answer = Answer::default();
    for (rejected, message) in results.iter().filter_map(|one| partial_success(one.text())) {
        answer.rejected = Some(answer.rejected.unwrap_or(0).saturating_add(rejected as u64));
        answer.message = message.to_owned();
    }
    let has_arrived = !(results.iter()).all(|one| matches!(one, SendResult::Unreached(_)));
    let failed = results.into_iter().filter(|one| one.status() != Some(200));
    let worst = failed.min_by_key(|one| (matches!(one.status(), Some(..=400 | 413)), one.status()));
    match worst {
        Some(SendResult::Unreached(reason)) if has_arrived => SendResult::Failed(reason),
        Some(result) => result,
        None => SendResult::Status {
            code: 200,
            retry_after_ms: None,
            reason: answer.into_text(),
            written: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::otlp::request::marker;
    use crate::post::Poster;
    use ringscrape_model::otlp::{Otlp, Transport};
    use std::sync::{Arc, Mutex};

    fn call(url: String, transport: Transport) -> Arc<Call> {
        let otlp = Otlp {
            transport,
            encoding: Encoding::Gzip,
            bytes_per_send_max: 1 << 20,
            spreads_targets: true,
        };
        let mut endpoint =
            crate::tests::model::endpoint().with_settings(|own| own.otlp = Some(otlp));
        (endpoint.url, endpoint.remote_timeout_ms) = (url, 60_000);
        Poster::new(&endpoint, "1").expect("valid settings").call
    }

    /// A request with one point of each of 60 targets.
    fn request(at_ms: i64) -> Outgoing {
        let point = |n: u8| marker(&[("__name__", "m"), ("instance", &n.to_string())], at_ms);
        let raw = Vec::from_iter((0..60).flat_map(point));
        let request = crate::Request {
            id: Default::default(),
            body: compress(&raw, Encoding::Gzip, &mut Compressor::default()),
            form: Default::default(),
            attempt: 0,
            samples: 60,
            is_form_known: false,
        };
        Outgoing::unframed(request, false)
    }

    #[tokio::test]
    async fn each_target_keeps_its_address_and_a_dead_one_causes_no_repeats() {
        let (seen, mut port) = (Arc::new(Mutex::new(Vec::new())), 0);
        let address = |host, port| SocketAddr::from(([127, 0, 84, host], port));
        for host in 1..=3 {
            let listener = tokio::net::TcpListener::bind(address(host, port))
                .await
                .unwrap();
            port = listener.local_addr().unwrap().port();
            let seen = seen.clone();
            let router = axum::Router::new().fallback(move |body: bytes::Bytes| async move {
                let raw = uncompress(&body, Encoding::Gzip, 1 << 20).unwrap();
                seen.lock()
                    .unwrap()
                    .extend(resources(&raw).map(|one| (host, one.0)));
            });
            tokio::spawn(axum::serve(listener, router).into_future());
        }
        let (call, now) = (
            call(format!("http://localhost:{port}"), Transport::Http),
            Instant::now(),
        );
        call.gateways().looked_up = Some(now + Duration::from_secs(3_600));
        call.gateways().addresses = (1..=4).map(|host| (address(host, 0), now)).collect();
        assert!(matches!(call.post(request(1)).await, SendResult::Failed(_)));
        for at_ms in [1, 2] {
            assert_eq!(call.post(request(at_ms)).await.status(), Some(200));
        }
        let mut seen = seen.lock().unwrap().clone();
        seen.sort_unstable();
        assert_eq!(
            Vec::from_iter(seen.chunk_by(|a, b| a == b).map(<[_]>::len)),
            [2; 60]
        );
        assert_eq!(seen.chunk_by(|a, b| a.0 == b.0).count(), 3);
        assert!(call.gateways().taken.is_empty());
    }

    #[test]
    fn a_part_that_may_pass_later_decides_and_rejections_add_up() {
        let status = |code, text: &str| SendResult::Status {
            code,
            retry_after_ms: None,
            reason: text.to_owned(),
            written: None,
        };
        for other in [status(503, ""), status(429, ""), SendResult::TimedOut] {
            let refusals = [200, 400, 413].map(|code| status(code, ""));
            assert_eq!(
                combined([&refusals[..], std::slice::from_ref(&other)].concat()),
                other
            );
        }
        let parts = ["rejected points: 1; no", "", "rejected points: 2; no"];
        let whole = combined(parts.map(|text| status(200, text)).into());
        assert_eq!(whole, status(200, "rejected points: 3; no"));
    }

    #[test]
    fn a_call_of_grpc_has_a_deadline() {
        let call = call("http://127.0.0.1:1".to_owned(), Transport::Grpc);
        assert_eq!(call.headers["grpc-timeout"], "60000m");
    }

    #[tokio::test]
    async fn a_page_of_html_is_no_delivery() {
        for (page, code) in [("\n<!DOCTYPE html><p>Log in", None), ("ok", Some(200))] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let call = call(
                format!("http://{}", listener.local_addr().unwrap()),
                Transport::Http,
            );
            let answer = move |_: bytes::Bytes| async move { axum::response::Html(page) };
            tokio::spawn(axum::serve(listener, axum::Router::new().fallback(answer)).into_future());
            assert_eq!(call.post(request(1)).await.status(), code);
        }
    }
}
