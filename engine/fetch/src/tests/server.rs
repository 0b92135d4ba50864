//! Runs scripted HTTP servers on loopback and drives a fetcher against them.

use super::rules;
use super::sink::Lines;
use crate::*;
use ringscrape_model::settings::ScrapeRules;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

/// The timeout of every wait in a test.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The listen backlog, above the most connections that a test opens at once. With the 128 of the
/// standard library, the kernel drops the others, and they try again after 1, 2, 4, ... seconds.
const BACKLOG: i32 = 4096;

/// A server whose script runs in a thread.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    thread: JoinHandle<()>,
}

impl Server {
    /// Runs `script` on a listener at a free port of 127.0.0.1.
    pub(crate) fn new(script: impl FnOnce(TcpListener) + Send + 'static) -> Server {
        Server::at("127.0.0.1:0", script).expect("a free port")
    }

    pub(crate) fn at(
        address: &str,
        script: impl FnOnce(TcpListener) + Send + 'static,
    ) -> std::io::Result<Server> {
        let listener = TcpListener::bind(address)?;
        socket2::SockRef::from(&listener).listen(BACKLOG)?;
        Ok(Server {
            address: listener.local_addr()?,
            thread: std::thread::spawn(move || script(listener)),
        })
    }

    /// Waits for the script and propagates its panic.
    pub(crate) fn join(self) {
        self.thread.join().expect("the server's script succeeds");
    }
}

/// Accepts the next connection and sets read and write timeouts on it.
pub(crate) fn accept_one(listener: &TcpListener) -> TcpStream {
    let (stream, _) = listener.accept().expect("a connection");
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Reads one request. Returns an empty string if the client closed the connection.
pub(crate) fn read_request(stream: &mut TcpStream) -> String {
    let mut request = Vec::new();
    let is_whole = |request: &[u8]| request.ends_with(b"\r\n\r\n");
    let mut buffer = [0; 1024];
    while !is_whole(&request) {
        // Peek first, so that what follows the request stays in the socket.
        let Ok(available @ 1..) = stream.peek(&mut buffer) else {
            return String::new();
        };
        let mut taken = 0;
        while taken < available && !is_whole(&request) {
            request.push(buffer[taken]);
            taken += 1;
        }
        stream.read_exact(&mut buffer[..taken]).unwrap();
    }
    String::from_utf8(request).expect("a request in ASCII")
}

/// Accepts one connection, answers successive requests with `responses`, then closes it. Returns
/// the requests.
pub(crate) fn respond(listener: &TcpListener, responses: &[Vec<u8>]) -> Vec<String> {
    let mut stream = accept_one(listener);
    let response = |response: &Vec<u8>| {
        let request = read_request(&mut stream);
        assert!(!request.is_empty(), "the client closed");
        stream.write_all(response).expect("the client reads");
        request
    };
    responses.iter().map(response).collect()
}

/// A driver to be tested on real sockets.
pub(crate) trait Loopback: Driver + Sized {
    fn make() -> std::io::Result<Self>;

    /// Whether the kernel supports this driver. Prints the reason if not.
    fn is_supported() -> bool {
        match Self::make() {
            Ok(_) => true,
            Err(error) => {
                println!(
                    "skipped by the kernel: {}: {error}",
                    std::any::type_name::<Self>()
                );
                false
            }
        }
    }
}

impl Loopback for Epoll {
    fn make() -> std::io::Result<Epoll> {
        Epoll::new()
    }
}

impl Loopback for Uring {
    fn make() -> std::io::Result<Uring> {
        Uring::new()
    }
}

/// A fetcher with its sink.
pub(crate) struct Client<D: Driver = Epoll> {
    pub(crate) fetcher: Fetcher<D>,
    pub(crate) sink: Lines,
    pub(crate) rules: ScrapeRules,
    started: Instant,
}

impl<D: Loopback> Client<D> {
    pub(crate) fn new() -> Client<D> {
        Client::with_limits(FetcherLimits::default())
    }

    pub(crate) fn with_limits(limits: FetcherLimits) -> Client<D> {
        Client {
            fetcher: Fetcher::with_driver(D::make().unwrap(), limits),
            sink: Lines::default(),
            rules: rules(),
            started: Instant::now(),
        }
    }

    pub(crate) fn now(&self) -> Now {
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Now {
            monotonic_ns: self.started.elapsed().as_nanos() as u64,
            unix_ns: since_epoch.unwrap().as_nanos() as i64,
        }
    }

    pub(crate) fn start(&mut self, id: u32, addresses: &[SocketAddr]) {
        let settings = Arc::new(RequestSettings::new(&self.rules, 10_000));
        let host = addresses[0].to_string();
        let request = Arc::new(FetchRequest::new(&host, "/metrics", settings).unwrap());
        let now = self.now();
        self.fetcher
            .start(id, request, addresses.into(), now, &mut self.sink);
    }

    pub(crate) fn resolved(&mut self, id: u32, host: &str, reply: Result<Vec<SocketAddr>, String>) {
        let now = self.now();
        self.fetcher.resolved(id, host, reply, now, &mut self.sink);
    }

    /// Polls until `happened` returns true, waiting for socket events between polls.
    pub(crate) fn run_until(&mut self, happened: impl Fn(&Client<D>) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let now = self.now();
            let more = self.fetcher.poll(now, &mut self.sink).unwrap();
            if happened(self) {
                return;
            }
            assert!(Instant::now() < deadline, "waits in vain");
            if more {
                continue;
            }
            // Wait briefly, because the condition may change without a socket event.
            let short = Some(Duration::from_millis(20));
            self.fetcher.wait(short, true).unwrap();
        }
    }

    /// Polls until `happened` returns true.
    pub(crate) fn poll_until(&mut self, happened: impl Fn(&mut Client<D>) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !happened(self) {
            assert!(Instant::now() < deadline, "polls in vain");
            let now = self.now();
            self.fetcher.poll(now, &mut self.sink).unwrap();
            let short = Some(Duration::from_millis(1));
            self.fetcher.wait(short, true).unwrap();
        }
    }

    /// Runs one fetch to completion.
    pub(crate) fn fetch(&mut self, id: u32, address: SocketAddr) {
        self.start(id, &[address]);
        self.finish();
    }

    /// Runs until no fetch is in flight.
    pub(crate) fn finish(&mut self) {
        self.run_until(|client| client.fetcher.in_flight() == 0);
        assert!(self.fetcher.has_released_all());
    }
}
