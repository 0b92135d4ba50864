//! Tests over real sockets that no crowd of clients holds up the probes or `/metrics`.

use super::*;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, put};
use ringscrape_server::{Sites, serve};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// Shorter than the server's timeouts, so that none of them can make a test pass.
const LIMIT: Duration = Duration::from_secs(25);
/// For copying many megabytes on a busy machine.
const COPY_LIMIT: Duration = Duration::from_secs(300);
/// More than the kernel buffers for a connection.
const LARGE: usize = 32 << 20;

/// One test runs at a time, so that their connections stay within a limit of 1,024 open files.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

async fn echo(request: Request) -> Vec<u8> {
    let (head, body) = request.into_parts();
    let read = read_body(&head.extensions, body, 64 << 20, 4 * LIMIT).await;
    read.unwrap_or_default()
}

struct Server {
    _alone: tokio::sync::MutexGuard<'static, ()>,
    address: SocketAddr,
    turns: Admission,
    /// How many requests have begun work that never ends.
    stuck: Arc<AtomicUsize>,
}

impl Server {
    async fn start() -> Self {
        let turns = Admission::new();
        let stuck = Arc::new(AtomicUsize::new(0));
        let count = stuck.clone();
        let hang = move |request: Request| async move {
            echo(request).await;
            count.fetch_add(1, Relaxed);
            std::future::pending::<()>().await
        };
        let page = Bytes::from(vec![0; LARGE]);
        let router = Router::new()
            .route("/-/healthy", get(|| async { "fine" }))
            .route("/-/ready", get(|| async { "fine" }))
            .route("/metrics", get(|| async { "fine" }))
            .route("/api/v1/targets", get(hang.clone()))
            .route("/api/v1/metadata", get(move || async move { page }))
            .route("/hang", get(hang.clone()).put(hang))
            .route("/echo", put(echo))
            .layer(from_fn_with_state(turns.clone(), admit));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(serve(listener, router, Sites::load(None).expect("no file")));
        Self {
            _alone: ALONE.lock().await,
            address,
            turns,
            stuck,
        }
    }

    async fn send(&self, request: &str) -> TcpStream {
        let mut client = TcpStream::connect(self.address).await.expect("it listens");
        client.write_all(request.as_bytes()).await.expect("sent");
        client
    }

    async fn crowd(&self, request: &str) -> Vec<TcpStream> {
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 12 {
            clients.push(self.send(request).await);
        }
        clients
    }

    async fn assert_fine(&self, request: &str) {
        let mut response = String::new();
        let ask = async { self.send(request).await.read_to_string(&mut response).await };
        let read = timeout(LIMIT, ask).await;
        assert!(response.ends_with("\r\n\r\nfine"), "{request}: {read:?}");
    }

    async fn assert_probes_pass(&self) {
        for path in ["/-/healthy", "/-/ready", "/metrics"] {
            let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n");
            self.assert_fine(&request).await;
        }
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIMIT, wait).await.expect(what);
}

#[tokio::test]
async fn slow_clients_hold_up_neither_probes_nor_writes() {
    let server = Server::start().await;
    for request in [
        "",
        "GET /-/healthy HTTP/1.1\r\n\r\n",
        "GET /-/healthy HTTP/1.1\r\nHost: ",
        "GET /hang HTTP/1.1\r\nContent-Length",
        "PUT /echo HTTP/1.1\r\nContent-Length: 100\r\n\r\na",
        "PUT /echo HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n",
    ] {
        let _crowd = server.crowd(request).await;
        server.assert_probes_pass().await;
        let write = "PUT /echo HTTP/1.1\r\nConnection: close\r\nContent-Length: 4\r\n\r\nfine";
        server.assert_fine(write).await;
    }
}

#[tokio::test]
async fn slow_work_is_bounded_and_not_evicted() {
    for (request, turns) in [
        ("GET /api/v1/targets HTTP/1.1\r\n\r\n", TARGETS_PERMITS),
        ("GET /hang HTTP/1.1\r\n\r\n", OTHER_PERMITS),
        (
            "PUT /hang HTTP/1.1\r\nContent-Length: 1\r\n\r\na",
            OTHER_PERMITS,
        ),
    ] {
        let server = Server::start().await;
        let _crowd = server.crowd(request).await;
        until("all turns are taken", || {
            server.stuck.load(Relaxed) >= turns
        })
        .await;
        let _more = server.crowd(request).await;
        server.assert_probes_pass().await;
        assert_eq!(server.stuck.load(Relaxed), turns, "{request}");
    }
}

#[tokio::test]
async fn hanging_up_does_not_free_the_turn_of_an_expensive_page() {
    let server = Server::start().await;
    let request = "GET /api/v1/targets HTTP/1.1\r\n\r\n";
    for begun in 1..=TARGETS_PERMITS {
        let _client = server.send(request).await;
        until("it has begun", || server.stuck.load(Relaxed) == begun).await;
    }
    server.assert_probes_pass().await;
    assert_eq!(server.turns.targets.available_permits(), 0);
}

#[tokio::test]
async fn unread_answers_take_bounded_memory_and_give_it_back() {
    let server = Server::start().await;
    let request = "GET /api/v1/metadata HTTP/1.1\r\nConnection: close\r\n\r\n";
    let crowd = server.crowd(request).await;
    let free = || server.turns.response_bytes.available_permits();
    until("the memory is used up", || free() == 0).await;
    server.assert_probes_pass().await;
    drop(crowd);
    until("memory is given back", || free() > 0).await;
    let mut reader = server.send(request).await;
    let mut sink = tokio::io::sink();
    let read = timeout(COPY_LIMIT, tokio::io::copy(&mut reader, &mut sink)).await;
    assert!(read.unwrap().unwrap() > LARGE as u64);
    until("the memory is free", || free() == LARGE_BYTES_MAX).await;
}

#[tokio::test]
async fn a_large_unfinished_body_is_charged_until_its_client_leaves() {
    let server = Server::start().await;
    let head = "PUT /echo HTTP/1.1\r\nContent-Length: 2000000\r\n\r\n";
    let client = server.send(&(head.to_owned() + &"a".repeat(1 << 20))).await;
    let used = || LARGE_BYTES_MAX - server.turns.body_bytes.available_permits();
    until("it is charged", || used() == 2_000_000).await;
    drop(client);
    until("the memory is free", || used() == 0).await;
}

/// Reads a body of unknown length as a request of its own would.
async fn upload(turns: &Admission, body: Body, patience: Duration) -> Result<usize, BodyError> {
    let mut extensions = Extensions::new();
    let turns = turns.clone();
    let held = RequestPermits::default();
    extensions.insert(Upload {
        admission: turns,
        permits: held,
    });
    let read = read_body(&extensions, body, 64 << 20, patience).await;
    read.map(|bytes| bytes.len())
}

#[tokio::test]
async fn bodies_that_do_not_fit_together_are_read_in_turn() {
    let turns = Admission::new();
    let one = || {
        let parts = futures_util::stream::iter(0..60).then(|_| async {
            tokio::task::yield_now().await;
            std::io::Result::Ok(vec![0u8; 1 << 20])
        });
        upload(&turns, Body::from_stream(parts), 4 * COPY_LIMIT)
    };
    let all = futures_util::future::join_all([one(), one(), one()]);
    for read in timeout(COPY_LIMIT, all).await.unwrap() {
        assert_eq!(read.unwrap(), 60 << 20);
    }
}

#[tokio::test]
async fn small_bodies_need_no_memory_and_waiting_is_not_held_against_the_client() {
    let turns = Admission::new();
    let patience = Duration::from_millis(10);
    let memory = acquire(&turns.body_bytes, LARGE_BYTES_MAX).await;
    assert_eq!(upload(&turns, "a".into(), patience).await.unwrap(), 1);
    let all_turns = acquire(&turns.other, OTHER_PERMITS).await;
    let large = vec![0u8; SMALL_BYTES_MAX + 1];
    let mut large = std::pin::pin!(upload(&turns, large.into(), patience));
    for held in [memory, all_turns] {
        assert!(timeout(3 * patience, &mut large).await.is_err());
        drop(held);
    }
    assert_eq!(large.await.unwrap(), SMALL_BYTES_MAX + 1);
}
