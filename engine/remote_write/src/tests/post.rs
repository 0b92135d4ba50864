//! Tests `Poster`, which sends the requests, against an HTTP server on loopback with scripted
//! responses.

use super::bench::retry_after;
use super::model::endpoint;
use crate::compress::request::Form;
use crate::post::{PostError, Poster, PosterReply, ShardRequest};
use crate::queue::outgoing::OutgoingRequest;
use crate::queue::retry::Written;
use crate::{Compression, Request, RequestId, SendResult};
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Request as HttpRequest, Response};
use ringscrape_model::settings::EndpointConfig;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc, oneshot};

/// Records requests. The first byte of a body selects the response.
#[derive(Default)]
struct Server {
    seen: Mutex<Vec<(HeaderMap, Vec<u8>)>>,
    in_flight: AtomicUsize,
    in_flight_max: AtomicUsize,
    release: Notify,
}

async fn respond(State(server): State<Arc<Server>>, request: HttpRequest<Body>) -> Response<Body> {
    let now = server.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
    server.in_flight_max.fetch_max(now, Ordering::SeqCst);
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap().to_vec();
    let script = body[0];
    server.seen.lock().unwrap().push((parts.headers, body));
    let response = Response::builder();
    let response = match script {
        b'o' => response.status(204).body(Body::empty()),
        b'n' => response
            .status(200)
            .header("X-Prometheus-Remote-Write-Samples-Written", "12")
            .header("X-Prometheus-Remote-Write-Exemplars-Written", "3")
            .body(Body::empty()),
        b'r' => response
            .status(503)
            .header("Retry-After", "7")
            .body(Body::from("overloaded by hunter2-secret")),
        b'b' => response
            .status(429)
            .header("Retry-After", "1")
            .body(Body::empty()),
        b'p' => response
            .status(429)
            .header("Retry-After", "600")
            .body(Body::empty()),
        b'a' => response
            .status(429)
            .header("Retry-After", "600")
            .body(Body::from("(err-mimir-max-active-series)")),
        b'l' => response.status(400).body(Body::from(vec![b'x'; 1 << 20])),
        b'f' => response
            .status(307)
            .header("Location", "/elsewhere")
            .body(Body::empty()),
        b'h' => {
            std::future::pending::<()>().await;
            unreachable!()
        }
        // Block until the test releases the request.
        _ => {
            server.release.notified().await;
            response.status(200).body(Body::empty())
        }
    };
    server.in_flight.fetch_sub(1, Ordering::SeqCst);
    response.unwrap()
}

pub(super) struct Running {
    pub(super) requests: mpsc::Sender<ShardRequest>,
    pub(super) responses: Vec<mpsc::UnboundedReceiver<PosterReply>>,
    run: tokio::task::JoinHandle<()>,
}

pub(super) async fn serve(router: axum::Router) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    address
}

pub(super) fn start_poster(endpoint: &EndpointConfig, shards: usize) -> Running {
    let poster = Poster::for_endpoint(endpoint, "1.2.3").unwrap();
    let (requests, receiver) = mpsc::channel(64);
    let (senders, responses) = (0..shards).map(|_| mpsc::unbounded_channel()).unzip();
    let run = tokio::spawn(poster.run(receiver, senders));
    Running {
        requests,
        responses,
        run,
    }
}

async fn setup(mut endpoint: EndpointConfig, shards: usize) -> (Arc<Server>, Running) {
    let server = Arc::new(Server::default());
    let router = axum::Router::new()
        .fallback(respond)
        .with_state(server.clone());
    let address = serve(router).await;
    endpoint.url = format!("http://ada:hunter2-secret@{address}/api/v1/write?tenant=1");
    (server, start_poster(&endpoint, shards))
}

fn request(id: u64, body: &'static str, attempt: u32) -> ShardRequest {
    ShardRequest {
        shard: 0,
        request: Request {
            id: RequestId(id),
            body: body.as_bytes().into(),
            form: Form::v1(Compression::Snappy),
            attempt,
            samples: 1,
            is_form_known: false,
        },
        backlog_samples: 5,
    }
}

impl Running {
    /// Waits for the result of the shard's next request, skipping messages about the shard's share
    /// of the concurrency limit.
    async fn ended(&mut self, shard: usize) -> (RequestId, SendResult) {
        loop {
            match self.responses[shard].recv().await.unwrap() {
                PosterReply::Ended { id, result, .. } => return (id, result),
                PosterReply::Allowance { requests, .. } => assert!(requests >= 1),
            }
        }
    }

    async fn result(&mut self, body: &'static str) -> SendResult {
        self.requests.send(request(1, body, 0)).await.unwrap();
        self.ended(0).await.1
    }
}

fn on_tokio(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        tokio::time::timeout(Duration::from_secs(60), test)
            .await
            .expect("the test hangs");
    });
}

#[test]
fn headers_are_those_of_remote_write_1_0() {
    on_tokio(async {
        let mut endpoint = endpoint();
        endpoint.headers = vec![
            ("X-Scope-OrgID".to_owned(), "tenant".to_owned()),
            ("content-type".to_owned(), "text/plain".to_owned()),
        ];
        let (server, mut poster) = setup(endpoint, 1).await;
        poster.requests.send(request(7, "ok", 0)).await.unwrap();
        let (id, result) = poster.ended(0).await;
        assert_eq!(id, RequestId(7));
        let SendResult::Status { code: 204, .. } = result else {
            panic!("{result:?}")
        };
        poster.requests.send(request(8, "ok", 3)).await.unwrap();
        poster.ended(0).await;
        let mut zstd = request(9, "ok", 0);
        zstd.request.form = Form::v1(Compression::Zstd);
        poster.requests.send(zstd).await.unwrap();
        poster.ended(0).await;
        let seen = std::mem::take(&mut *server.seen.lock().unwrap());
        let (first, body) = &seen[0];
        assert_eq!(body, b"ok");
        for (name, value) in [
            ("content-encoding", "snappy"),
            ("content-type", "application/x-protobuf"),
            ("x-prometheus-remote-write-version", "0.1.0"),
            ("user-agent", "ringscrape/1.2.3"),
            ("x-scope-orgid", "tenant"),
            ("content-length", "2"),
            // The Base64 encoding of `ada:hunter2-secret`.
            ("authorization", "Basic YWRhOmh1bnRlcjItc2VjcmV0"),
        ] {
            let values: Vec<_> = first.get_all(name).iter().collect();
            assert_eq!(values, [value], "{name}");
        }
        assert!(first.get("retry-attempt").is_none());
        assert_eq!(seen[1].0.get("retry-attempt").unwrap(), "3");
        let (zstd, _) = &seen[2];
        assert_eq!(zstd.get("content-encoding").unwrap(), "zstd");
        let version = zstd.get("x-victoriametrics-remote-write-version");
        assert_eq!(version.unwrap(), "1");
        assert!(zstd.get("x-prometheus-remote-write-version").is_none());
    });
}

#[test]
fn headers_of_remote_write_2_0_are_sent_and_read() {
    on_tokio(async {
        let (server, mut poster) = setup(endpoint(), 1).await;
        for (form, expected) in [
            (
                Form::v2(Compression::Snappy),
                Some(Written {
                    samples: 12,
                    histograms: 0,
                    exemplars: 3,
                }),
            ),
            // The `-Written` headers are ignored in the response to a 1.0 request.
            (Form::v1(Compression::Snappy), None),
        ] {
            let mut second = request(1, "noted", 0);
            second.request.form = form;
            poster.requests.send(second).await.unwrap();
            let SendResult::Status { written, .. } = poster.ended(0).await.1 else {
                panic!("no status")
            };
            assert_eq!(written, expected);
        }
        let seen = std::mem::take(&mut *server.seen.lock().unwrap());
        for (name, value) in [
            ("content-encoding", "snappy"),
            (
                "content-type",
                "application/x-protobuf;proto=io.prometheus.write.v2.Request",
            ),
            ("x-prometheus-remote-write-version", "2.0.0"),
        ] {
            let values: Vec<_> = seen[0].0.get_all(name).iter().collect();
            assert_eq!(values, [value], "{name}");
        }
    });
}

#[test]
fn answers_are_read_within_bounds_and_without_secrets() {
    on_tokio(async {
        let (server, mut poster) = setup(endpoint(), 1).await;
        let overloaded = retry_after(503, "overloaded by <secret>", Some(7_000));
        assert_eq!(poster.result("retry").await, overloaded);
        let SendResult::Status { code, reason, .. } = poster.result("long").await else {
            panic!("no status")
        };
        assert_eq!((code, reason.len()), (400, 8 << 10));
        // A redirect loop is followed ten times.
        let before = server.seen.lock().unwrap().len();
        let SendResult::Status { code: 307, .. } = poster.result("follow").await else {
            panic!("no redirect")
        };
        assert_eq!(server.seen.lock().unwrap().len(), before + 11);
    });
}

#[test]
fn no_response_is_a_timeout_and_no_server_a_failure_without_the_url() {
    on_tokio(async {
        let mut short = endpoint();
        short.remote_timeout_ms = 50;
        let (_, mut hanging) = setup(short, 1).await;
        assert_eq!(hanging.result("hang").await, SendResult::TimedOut);

        // Bind a port and release it, so that nothing listens there.
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let mut nobody = endpoint();
        nobody.url = format!("http://ada:hunter2-secret@{address}/");
        let result = start_poster(&nobody, 1).result("ok").await;
        let SendResult::Unreached(text) = result else {
            panic!("{result:?}")
        };
        assert!(!text.contains("hunter2") && !text.contains("ada"), "{text}");
        assert!(text.to_lowercase().contains("refused"), "{text}");
    });
}

#[test]
fn never_more_requests_than_the_endpoint_allows() {
    on_tokio(async {
        let mut two = endpoint();
        two.queue.requests_in_flight_max = 2;
        let (server, mut poster) = setup(two, 2).await;
        for id in 0..6 {
            let mut next = request(id, "wait", 0);
            next.shard = (id % 2) as usize;
            poster.requests.send(next).await.unwrap();
        }
        let [first, second] = &mut poster.responses[..] else {
            panic!("two shards")
        };
        let mut ids = Vec::new();
        while ids.len() < 6 {
            server.release.notify_one();
            // Wait until either shard has a result.
            loop {
                let message = tokio::select! {
                    message = first.recv() => message,
                    message = second.recv() => message,
                };
                if let Some(PosterReply::Ended { id, .. }) = message {
                    ids.push(id.0);
                    break;
                }
            }
        }
        ids.sort_unstable();
        assert_eq!(ids, [0, 1, 2, 3, 4, 5]);
        assert_eq!(server.in_flight_max.load(Ordering::SeqCst), 2);
        // The sending task ends when its request channel closes.
        drop(poster.requests);
        poster.run.await.unwrap();
    });
}

#[test]
fn a_shard_posts_while_another_stands_still() {
    on_tokio(async {
        let router = axum::Router::new().fallback(respond);
        let address = serve(router.with_state(Arc::default())).await;
        let mut one = endpoint();
        one.url = format!("http://{address}/");
        one.queue.requests_in_flight_max = 1;
        let (replies, responses): (_, Vec<_>) = (0..2).map(|_| mpsc::unbounded_channel()).unzip();
        let shared = Poster::for_endpoint(&one, "1").unwrap().share(replies);
        // Each shard's runtime is kept but runs no more, and neither does its idle connection.
        let mut stalled = Vec::new();
        for (shard, mut responses) in responses.into_iter().enumerate() {
            let (requests, received) = mpsc::channel(1);
            let next = OutgoingRequest::unframed(request(1, "ok", 0).request, false);
            requests.send(next).await.unwrap();
            drop(requests);
            let poster = shared.for_shard(shard, received);
            let (done, ended) = oneshot::channel();
            std::thread::spawn(move || {
                let mut builder = tokio::runtime::Builder::new_current_thread();
                let runtime = builder.enable_all().build().unwrap();
                runtime.block_on(poster.run());
                done.send(runtime).unwrap();
            });
            stalled.push(ended.await.unwrap());
            let result = loop {
                if let PosterReply::Ended { result, .. } = responses.try_recv().unwrap() {
                    break result;
                }
            };
            assert_eq!(result, retry_after(204, "", None));
        }
        stalled.into_iter().for_each(Runtime::shutdown_background);
    });
}

#[test]
fn retry_after_holds_for_the_whole_endpoint() {
    on_tokio(async {
        let (_, mut poster) = setup(endpoint(), 2).await;
        let limited = retry_after(429, "", Some(1_000));
        assert_eq!(poster.result("brief").await, limited);
        let told = std::time::Instant::now();
        let mut other = request(2, "ok", 0);
        other.shard = 1;
        poster.requests.send(other).await.unwrap();
        poster.ended(1).await;
        assert!(told.elapsed() >= Duration::from_millis(950));
    });
}

#[test]
fn a_shard_gets_its_paused_request_back_when_the_endpoint_is_replaced() {
    on_tokio(async {
        let server = Arc::new(Server::default());
        let router = axum::Router::new().fallback(respond);
        let mut one = endpoint();
        one.url = format!("http://{}/", serve(router.with_state(server.clone())).await);
        let (replies, responses) = mpsc::unbounded_channel();
        let (requests, mut received) = mpsc::channel(1);
        let shared = Poster::for_endpoint(&one, "1")
            .unwrap()
            .share(vec![replies]);
        let mut poster = Running {
            requests,
            responses: vec![responses],
            run: tokio::spawn(async move {
                let (forward, forwarded) = mpsc::channel(1);
                tokio::spawn(shared.for_shard(0, forwarded).run());
                while let Some(ShardRequest { request, .. }) = received.recv().await {
                    forward
                        .send(OutgoingRequest::unframed(request, false))
                        .await
                        .unwrap();
                }
            }),
        };
        assert_eq!(
            poster.result("pause").await,
            retry_after(429, "", Some(600_000))
        );
        poster.requests.send(request(2, "ok", 0)).await.unwrap();
        poster.requests = mpsc::channel(1).0;
        let ended = tokio::time::timeout(Duration::from_secs(120), poster.ended(0));
        let ended = ended.await.unwrap();
        assert!(
            matches!(ended, (RequestId(2), SendResult::Unreached(_))),
            "{ended:?}"
        );
        assert_eq!(server.seen.lock().unwrap().len(), 1);
    });
}

#[test]
fn retry_after_at_a_limit_on_series_holds_nothing_up() {
    on_tokio(async {
        let (_, mut poster) = setup(endpoint(), 1).await;
        let limited = retry_after(429, "(err-mimir-max-active-series)", Some(600_000));
        for _ in 0..2 {
            let result = tokio::time::timeout(Duration::from_secs(120), poster.result("active"));
            assert_eq!(result.await.unwrap(), limited);
        }
    });
}

#[test]
fn any_shard_may_use_the_whole_limit() {
    on_tokio(async {
        let (_, mut poster) = setup(endpoint(), 8).await;
        poster.result("ok").await;
        for limit in [1, 2] {
            let PosterReply::Allowance { requests, bound } =
                poster.responses[7].recv().await.unwrap()
            else {
                panic!("no allowance")
            };
            assert_eq!((requests, bound), (limit, limit));
        }
    });
}

#[test]
fn settings_that_cannot_be_sent_to_are_refused_without_secrets() {
    for url in [
        "ftp://a:hunter2@b/",
        "http://",
        "nonsense hunter2",
        "unix:/hunter2",
    ] {
        let mut bad = endpoint();
        bad.url = url.to_owned();
        let error = Poster::for_endpoint(&bad, "1").unwrap_err();
        assert!(matches!(error, PostError::Url { .. }), "{url}");
        let text = error.to_string();
        assert!(
            text.contains("\"test\"") && !text.contains("hunter2"),
            "{text}"
        );
    }
    for (name, value) in [("bad name", "x"), ("x", "line\nbreak hunter2")] {
        let mut bad = endpoint();
        bad.headers = vec![(name.to_owned(), value.to_owned())];
        let text = Poster::for_endpoint(&bad, "1").unwrap_err().to_string();
        assert!(text.contains(name) && !text.contains("hunter2"), "{text}");
    }
}
