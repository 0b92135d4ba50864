//! Tests fetching through TLS and proxies, with input that is split, truncated or corrupted.

use super::sink::Lines;
use super::tls_peers::{Damage, Layer, Line, Peers};
use super::{GZIP, exposition, gzip, ok, request};
use crate::fuzz::tls_configs::{client_config, server_config, suites};
use crate::*;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use ringscrape_client::credentials::Field;
use ringscrape_client::proxy::{Proxies, ProxyKind};
use ringscrape_client::rustls::{HandshakeKind, ServerConfig};
use ringscrape_client::tls::Tls;
use ringscrape_model::http_client::{ProxyConfig, Secret};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;

const CONNECT: &[Line] = &[(
    b"CONNECT h:443 HTTP/1.1\r\nHost: h:443\r\nX-Tunnel: 1\r\n\
      Proxy-Authorization: Basic bWU6aHVzaA==\r\n\r\n",
    b"HTTP/1.0 200 OK\r\nVia: p\r\n\r\n",
)];
const SOCKS: &[Line] = &[
    (b"\x05\x02\x00\x02", b"\x05\x02"),
    (b"\x01\x02me\x04hush", b"\x01\x00"),
    (
        b"\x05\x01\x00\x03\x01h\x01\xbb",
        b"\x05\x00\x00\x03\x01p\x00\x01",
    ),
];
const PROXIES: &[Option<ProxyKind>] = &[
    None,
    Some(ProxyKind::Http),
    Some(ProxyKind::Https),
    Some(ProxyKind::Socks5),
];

fn proxies(kind: Option<ProxyKind>) -> Proxies {
    let config = ProxyConfig {
        url: kind.map(|kind| Secret::new(format!("{kind:?}://me:hush@p:1"))),
        connect_headers: vec![("X-Tunnel".to_owned(), Secret::new("1"))],
        ..ProxyConfig::default()
    };
    Proxies::new(&config, &|_| None).unwrap()
}

fn authorization(value: &str) -> Arc<[Field]> {
    Arc::new([Field {
        name: "Authorization".to_owned(),
        value: Secret::new(value),
        is_secret: true,
    }])
}

fn new_tls() -> Arc<Tls> {
    Arc::new(Tls {
        config: client_config(),
        server_name: None,
    })
}

struct Client {
    fetcher: Fetcher<Peers>,
    sink: Lines,
    access: Access,
    now: Now,
}

impl Client {
    fn new(server: Arc<ServerConfig>, proxy: Option<ProxyKind>, limits: FetcherLimits) -> Client {
        let tls = Layer::Tls(server);
        let peers = Peers {
            layers: match proxy {
                None => vec![tls],
                Some(ProxyKind::Http) => vec![Layer::Dialogue(CONNECT), tls],
                Some(ProxyKind::Https) => vec![tls.clone(), Layer::Dialogue(CONNECT), tls],
                Some(ProxyKind::Socks5) => vec![Layer::Dialogue(SOCKS), tls],
            },
            response: ok("", b"a 1\n"),
            cuts: vec![usize::MAX],
            ..Peers::default()
        };
        Client {
            fetcher: Fetcher::with_driver(peers, limits),
            sink: Lines::default(),
            access: Access {
                fields: authorization("hush"),
                tls: Some(new_tls()),
                proxies: proxies(proxy),
            },
            now: Now {
                monotonic_ns: 0,
                unix_ns: 0,
            },
        }
    }

    fn usual(proxy: Option<ProxyKind>) -> Client {
        Client::new(
            server_config(suites()[0], None),
            proxy,
            FetcherLimits::default(),
        )
    }

    fn peers(&mut self) -> &mut Peers {
        self.fetcher.driver_mut()
    }

    fn request(&self) -> Arc<FetchRequest> {
        let access = Some(Arc::new(self.access.clone()));
        let transport = Transport {
            is_https: true,
            unix_socket: None,
            access,
        };
        Arc::new(request("h", "/metrics").via(transport).unwrap())
    }

    fn start(&mut self, id: u32) {
        let addresses = ["127.0.0.1:443".parse().unwrap()].into();
        self.fetcher
            .start(id, self.request(), addresses, self.now, &mut self.sink);
    }

    /// Returns whether there is more to do.
    fn poll(&mut self) -> bool {
        self.fetcher.poll(self.now, &mut self.sink).unwrap() || !self.peers().events.is_empty()
    }

    fn settle(&mut self) {
        assert!((0..1_000_000).any(|_| !self.poll()), "it loops");
    }

    /// Runs one fetch. Returns the body and whether the connection was reused.
    fn fetch(&mut self) -> Result<(Vec<u8>, bool), FetchError> {
        self.start(0);
        self.settle();
        self.fetcher.timeout(0, &mut self.sink);
        assert!(self.fetcher.has_released_all());
        let (given, result) = self.sink.take(0);
        result.map(|stats| (given.body, stats.connection_reused))
    }
}

fn cuts() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(prop_oneof![1..8_usize, 1..400_usize, 1..70_000_usize], 1..6)
}

proptest! {
    #[test]
    fn any_split_gives_the_same_body(
        (suite, proxy, cuts) in (select(suites()), select(PROXIES), cuts()),
        record_bytes in prop::option::of(32..5000_usize),
        body_bytes in prop_oneof![0..500_usize, 0..50_000_usize],
        (is_gzip, updates_keys, closes) in any::<(bool, bool, bool)>(),
        poll_bytes_max in select(&[3000, 256 << 10]),
        whole_body_bytes_max in select(&[0, 1 << 20]),
    ) {
        let limits = FetcherLimits { poll_bytes_max, whole_body_bytes_max, ..Default::default() };
        let mut client = Client::new(server_config(suite, record_bytes), proxy, limits);
        let body = exposition(body_bytes);
        let peers = client.peers();
        peers.cuts = cuts;
        peers.updates_keys = updates_keys;
        peers.closes = closes;
        peers.response = match (is_gzip, closes) {
            (true, _) => ok(GZIP, &gzip(&body)),
            (_, true) => [b"HTTP/1.0 200 OK\nContent-Type: text/plain\n\n", &body[..]].concat(),
            _ => ok("", &body),
        };
        for round in 0..3 {
            prop_assert_eq!(client.fetch(), Ok((body.clone(), round > 0 && !closes)));
        }
    }

    #[test]
    fn truncation_and_damage_fail_the_scrape_with_a_cause(
        (suite, proxy, cuts) in (select(suites()), select(PROXIES), cuts()),
        record_bytes in prop::option::of(32..500_usize),
        (at, bits) in (any::<Index>(), prop::option::of(1..=255_u8)),
    ) {
        let server = server_config(suite, record_bytes);
        let mut client = Client::new(server, proxy, FetcherLimits::default());
        let body = exposition(2000);
        client.peers().cuts = cuts;
        client.peers().response = ok("", &body);
        client.fetch().unwrap();
        client.fetcher.forget(0);
        let all_bytes = client.peers().received_bytes;
        let at = at.index(all_bytes);
        client.peers().damage = Some(bits.map_or(Damage::End(at), |bits| Damage::Flip(at, bits)));
        match client.fetch() {
            // Corruption can go unnoticed only in a few unauthenticated bytes before the key
            // exchange.
            Ok((got, _)) => {
                prop_assert!(got == body && bits.is_some() && at < all_bytes - body.len());
            }
            Err(error) if bits.is_none() => prop_assert_eq!(error.cause(), "closed"),
            Err(error) => {
                let causes = ["tls", "proxy", "malformed_response", "timeout_"];
                prop_assert!(causes.iter().any(|c| error.cause().starts_with(c)), "{error}");
            }
        }
        client.peers().damage = None;
        prop_assert_eq!(client.fetch().map(|(got, _)| got), Ok(body));
    }
}

#[test]
fn sessions_are_resumed_for_an_hour_and_with_the_same_settings() {
    use HandshakeKind::{Full, Resumed};
    for suite in suites() {
        let mut client = Client::new(server_config(suite, None), None, FetcherLimits::default());
        client.peers().closes = true;
        for minutes in [0, 1, 59, 61, 62] {
            client.now.monotonic_ns = minutes * 60_000_000_000;
            client.fetch().unwrap();
        }
        client.access.tls = Some(new_tls());
        client.fetch().unwrap();
        assert_eq!(
            client.peers().handshakes,
            [Full, Resumed, Resumed, Full, Resumed, Full]
        );
    }
}

#[test]
fn a_new_password_keeps_the_connection_and_new_tls_settings_do_not() {
    let mut client = Client::usual(None);
    client.fetch().unwrap();
    // This header is longer than one TLS record.
    client.access.fields = authorization(&"x".repeat(20_000));
    assert!(client.fetch().unwrap().1);
    assert!(client.peers().requests.len() > 20_000);
    client.access.tls = Some(new_tls());
    assert!(!client.fetch().unwrap().1);
}

#[test]
fn handshakes_are_bounded_in_a_poll_and_in_flight_and_silent_servers_make_room() {
    let limits = FetcherLimits {
        handshakes_max: 10,
        ..FetcherLimits::default()
    };
    let mut client = Client::new(server_config(suites()[0], None), None, limits);
    let responding = std::mem::replace(&mut client.peers().layers, vec![Layer::Silence]);
    (0..10).for_each(|id| client.start(id));
    client.peers().layers = responding;
    (10..101).for_each(|id| client.start(id));
    client.settle();
    assert_eq!(client.peers().hellos, 10);
    client.fetcher.timeout(100, &mut client.sink);
    assert_eq!(
        client.sink.error(100),
        FetchError::Timeout(Phase::HandshakeQueue)
    );
    client.now.monotonic_ns = 500_000_000;
    let mut before = (10, 0);
    while client.poll() {
        let begun = client.peers().hellos;
        let ended = client.peers().handshakes.len();
        assert!(begun - before.0 <= 4 && ended - before.1 <= 2 && begun - ended <= 20);
        before = (begun, ended);
    }
    assert!((10..100).all(|id| client.sink.take(id).1.is_ok()));
    client.fetcher.timeout(0, &mut client.sink);
    assert_eq!(client.sink.error(0).cause(), "timeout_tls");
}

#[test]
fn a_socks_proxy_that_refuses_says_why() {
    const CASES: [(&[Line], &str); 4] = [
        (&[(SOCKS[0].0, b"\x05\xff")], "another authentication"),
        (&[(SOCKS[0].0, b"HTTP/1.1 400")], "another protocol"),
        (&[SOCKS[0], (SOCKS[1].0, b"\x01\x01")], "refuses the user"),
        (
            &[SOCKS[0], SOCKS[1], (SOCKS[2].0, b"\x05\x02")],
            "do not allow",
        ),
    ];
    for (lines, words) in CASES {
        let mut client = Client::usual(Some(ProxyKind::Socks5));
        client.peers().layers = vec![Layer::Dialogue(lines)];
        let error = client.fetch().unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn credentials_stay_with_their_host_and_with_tls() {
    for (locations, has_secret) in [
        (&["/other", "https://H:8443/"][..], true),
        (&["https://other/"], false),
        (&["https://h.other/"], false),
        (&["http://h:443/"], false),
        (&["https://other/", "https://h/"], false),
        (&["http://h/", "https://h/"], false),
    ] {
        let mut request = Client::usual(Some(ProxyKind::Http)).request();
        for location in locations {
            request = redirect::hop(&request, location, 1).unwrap().request;
        }
        let mut bytes = Vec::new();
        request.write(&mut bytes);
        let text = String::from_utf8(bytes).unwrap();
        assert_eq!(text.contains("hush"), has_secret, "{locations:?}");
        // The proxy's credentials must not go through the tunnel.
        assert_eq!(text.contains("Proxy-Authorization"), !request.is_https());
        assert_eq!(text.starts_with("GET http://h"), !request.is_https());
    }
}

thread_local!(static HELD_BYTES: Cell<isize> = const { Cell::new(0) });

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is passed on to the system's allocator as it is.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD_BYTES.set(HELD_BYTES.get() + layout.size() as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HELD_BYTES.set(HELD_BYTES.get() - layout.size() as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[test]
fn an_idle_connection_with_its_session_takes_less_than_8_kib() {
    let mut client = Client::usual(None);
    client.peers().cuts = vec![5000];
    client.peers().response = ok("", &exposition(100_000));
    client.fetch().unwrap();
    assert_eq!(client.fetcher.connections(), 1);
    client.peers().servers.clear();
    let before = HELD_BYTES.get();
    client.fetcher.forget(0);
    let freed = before - HELD_BYTES.get();
    assert!((1..8192).contains(&freed), "{freed} bytes");
}

#[test]
fn a_job_that_is_bound_to_networks_leaves_no_name_to_a_proxy() {
    let mut rules = super::rules();
    rules.networks = Some(Arc::default());
    let settings = Arc::new(RequestSettings::new(&rules, 10_000));
    let transport = Transport {
        access: Some(Arc::new(Client::usual(Some(ProxyKind::Http)).access)),
        ..Transport::default()
    };
    for (host, is_allowed) in [
        ("127.0.0.1:1", true),
        ("localhost:1", false),
        ("2130706433", false),
    ] {
        let request = FetchRequest::new(host, "/", settings.clone()).unwrap();
        assert_eq!(request.via(transport.clone()).is_ok(), is_allowed, "{host}");
    }
}

#[test]
fn a_refusal_of_http1_is_repeated_once_in_a_fetch_if_http2_is_enabled() {
    for (is_enabled, expected) in [(true, [2; 4]), (false, [1; 4])] {
        let mut client = Client::usual(Some(ProxyKind::Https));
        let mut config = client_config();
        if is_enabled {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        let server_name = None;
        client.access.tls = Some(Arc::new(Tls {
            config,
            server_name,
        }));
        client.peers().response = b"HTTP/1.0 505 No\r\nContent-Length: 0\r\n\r\n".to_vec();
        let connections = [0, 1, 59, 61].map(|minutes| {
            client.now.monotonic_ns = minutes * 60_000_000_000;
            let error = client.fetch().unwrap_err().to_string();
            assert!(error.contains("505"), "{error}");
            assert_eq!(error.contains("enable_http2"), !is_enabled, "{error}");
            std::mem::take(&mut client.peers().hellos)
        });
        assert_eq!(connections, expected);
    }
}

/// A client with `enable_http2`, and a server that chooses HTTP/2 if it is offered.
fn with_both_protocols() -> Client {
    let protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let mut server = server_config(suites()[0], None);
    let mut config = client_config();
    Arc::make_mut(&mut server).alpn_protocols = protocols.clone();
    Arc::make_mut(&mut config).alpn_protocols = protocols;
    let mut client = Client::new(server, None, FetcherLimits::default());
    let server_name = None;
    client.access.tls = Some(Arc::new(Tls {
        config,
        server_name,
    }));
    client
}

#[test]
fn http2_is_kept_only_while_it_works_and_http1_is_refused_again_and_again() {
    // The statuses 200 and 500 in HPACK.
    let good = 0x88;
    let bad = 0x8e;
    let old = Some("old 1\n");
    let new = Some("new 1\n");
    let failed = None;
    let mut client = with_both_protocols();
    for (second, takes_http1, status, body, connections) in [
        // Single refusals, as by an exporter that restarts, count only for their own fetch.
        (0, false, good, new, 2),
        (1, true, good, old, 1),
        (2, false, good, new, 2),
        (3, true, good, old, 1),
        (4, false, bad, failed, 2),
        (5, true, good, old, 1),
        // Refusals in a row count for one minute, then for four.
        (10, false, good, new, 2),
        (11, false, good, new, 2),
        (70, false, good, new, 1),
        (72, false, good, new, 2),
        (300, true, good, new, 1),
        // A failure ends the offer at once.
        (301, true, bad, failed, 1),
        (302, true, good, old, 1),
    ] {
        client.now.monotonic_ns = second * 1_000_000_000;
        let peers = client.peers();
        peers.frames = super::http2::response(status, b"new 1\n");
        peers.response = match takes_http1 {
            true => ok("", b"old 1\n"),
            false => b"HTTP/1.0 505 No\r\nContent-Length: 0\r\n\r\n".to_vec(),
        };
        // The server answers only the first request of a connection in HTTP/2.
        peers.closes = status == good;
        let got = client.fetch().ok().map(|(body, _)| body);
        assert_eq!(got.as_deref(), body.map(str::as_bytes), "second {second}");
        let hellos = std::mem::take(&mut client.peers().hellos);
        assert_eq!(hellos, connections, "second {second}");
    }
}
