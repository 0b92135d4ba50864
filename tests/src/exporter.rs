//! A mock scrape target: a closure chooses the exact response bytes and faults for each scrape.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::server::{After, Request, Server, answer, response_head};

/// The cap on an endless body, so that a test ends even if the client never stops reading.
pub const ENDLESS_BYTES_MAX: u64 = 10 << 30;

/// A scrape request, as passed to the exporter's closure.
#[derive(Debug)]
pub struct Scrape<'a> {
    /// 1 for the first request of this host and path, then 2, …
    pub number: u64,
    /// The HTTP request as it was received.
    pub request: &'a Request,
}

/// The response to one scrape.
#[derive(Debug, Clone)]
pub struct Page {
    /// Status code.
    pub status: u16,
    /// The Content-Type; none is sent if empty.
    pub content_type: String,
    /// The body before any compression.
    pub body: Vec<u8>,
    /// How the response is delivered.
    pub fault: Fault,
}

/// How a response is delivered, correctly or with a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No fault: the full body with Content-Length.
    None,
    /// Chunked transfer encoding, with chunks of this many bytes.
    Chunked(usize),
    /// The body is gzip-compressed, with a Content-Encoding header.
    Gzip,
    /// The body is uncompressed, but Content-Encoding claims gzip.
    FalseGzip,
    /// No Content-Length; closing the connection ends the body.
    UntilClose,
    /// The full response, after this delay.
    Delay(Duration),
    /// No response; the connection stays open until the client gives up.
    Hang,
    /// The connection is closed without a response.
    CloseBefore,
    /// Announces the full Content-Length, but closes after this many body bytes.
    CloseAfter(usize),
    /// The body is repeated until [`ENDLESS_BYTES_MAX`] bytes are sent.
    Endless,
    /// A gzip bomb: the body is repeated until it decompresses to this many bytes.
    Bomb(u64),
}

impl Page {
    /// A 200 response in text format 0.0.4, without faults.
    pub fn text(body: impl Into<Vec<u8>>) -> Self {
        Self {
            status: 200,
            content_type: "text/plain; version=0.0.4; charset=utf-8".to_owned(),
            body: body.into(),
            fault: Fault::None,
        }
    }

    /// A response with this status and an empty body.
    pub fn error(status: u16) -> Self {
        Self {
            status,
            ..Self::text("")
        }
    }

    /// Returns this response with another Content-Type.
    #[must_use]
    pub fn typed(mut self, content_type: &str) -> Self {
        content_type.clone_into(&mut self.content_type);
        self
    }

    /// Returns this response, to be delivered with `fault`.
    #[must_use]
    pub fn with(mut self, fault: Fault) -> Self {
        self.fault = fault;
        self
    }
}

/// One answered scrape.
#[derive(Debug, Clone)]
pub struct Served {
    /// The local IP address and the path that were scraped.
    pub target: (IpAddr, String),
    /// The scrape's sequence number for its target, starting at 1.
    pub number: u64,
    /// When the request arrived.
    pub at: Instant,
}

#[derive(Debug, Default)]
struct Log {
    counts: HashMap<(IpAddr, String), u64>,
    served: Vec<Served>,
}

/// A running scripted target. Dropping it stops it.
#[derive(Debug)]
pub struct Exporter {
    server: Server,
    log: Arc<Mutex<Log>>,
    bytes: Arc<AtomicU64>,
    done: Arc<AtomicBool>,
}

impl Exporter {
    /// Serves `script` on 127.0.0.1 at a free port.
    pub fn start(script: impl Fn(&Scrape<'_>) -> Page + Send + Sync + 'static) -> Self {
        Self::start_on(&[IpAddr::V4(Ipv4Addr::LOCALHOST)], 0, script)
    }

    /// Serves one series, `x`, whose value is the number of the scrape.
    pub fn counting() -> Self {
        Self::start(|scrape| Page::text(format!("x {}\n", scrape.number)))
    }

    /// Serves `script` on each of `hosts` at one `port` (0: any free one).
    pub fn start_on(
        hosts: &[IpAddr],
        port: u16,
        script: impl Fn(&Scrape<'_>) -> Page + Send + Sync + 'static,
    ) -> Self {
        let log = Arc::new(Mutex::new(Log::default()));
        let bytes = Arc::new(AtomicU64::new(0));
        let done = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&log);
        let sent = Arc::clone(&bytes);
        let over = Arc::clone(&done);
        let server = Server::start(hosts, port, move |request, stream| {
            let number = {
                let mut log = seen.lock().map_err(|_| io::Error::other("poisoned"))?;
                let target = (request.local.ip(), request.path().to_owned());
                let count = log.counts.entry(target.clone()).or_insert(0);
                *count += 1;
                let number = *count;
                log.served.push(Served {
                    target,
                    number,
                    at: Instant::now(),
                });
                number
            };
            let page = script(&Scrape { number, request });
            deliver(&page, stream, &sent, &over)
        });
        Self {
            server,
            log,
            bytes,
            done,
        }
    }

    /// The address of the first listener.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// How many scrapes of `path` on `host` have come in.
    pub fn count(&self, host: IpAddr, path: &str) -> u64 {
        let log = self.log.lock().expect("BUG: the log is never poisoned");
        log.counts
            .get(&(host, path.to_owned()))
            .copied()
            .unwrap_or(0)
    }

    /// How many scrapes of `/metrics` have come in at the first address.
    pub fn scrapes(&self) -> u64 {
        self.count(self.address().ip(), "/metrics")
    }

    /// Waits until `/metrics` has been scraped `count` times at the first address.
    #[track_caller]
    pub fn wait_for_scrapes(&self, count: u64) {
        let what = format!("the target is scraped {count} times");
        crate::wait::until_true(&what, Duration::from_secs(90), || self.scrapes() >= count);
    }

    /// Builds a `static_configs` value with `count` targets at the paths `/0`, `/1` and so on. Each
    /// target has its index in the label `label`.
    pub fn static_configs(&self, count: u64, label: &str) -> serde_json::Value {
        let group = |n: u64| {
            let labels =
                serde_json::json!({label: n.to_string(), "__metrics_path__": format!("/{n}")});
            serde_json::json!({"targets": [self.address()], "labels": labels})
        };
        (0..count).map(group).collect()
    }

    /// All scrapes so far, in order of arrival.
    pub fn served(&self) -> Vec<Served> {
        self.log
            .lock()
            .expect("BUG: the log is never poisoned")
            .served
            .clone()
    }

    /// The number of bytes sent so far in endless bodies and gzip bombs, counting the bombs as
    /// compressed.
    pub fn flood_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Waits until all connections are served and closed. Call this after the clients have exited.
    pub fn wait_idle(&self) {
        self.server.wait_idle();
    }

    /// Stops serving; new connections are refused.
    pub fn stop(&mut self) {
        self.done.store(true, Ordering::SeqCst);
        self.server.stop();
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Whether this machine has an IPv6 loopback.
pub fn has_ipv6() -> bool {
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

fn deliver(
    page: &Page,
    stream: &mut TcpStream,
    sent: &AtomicU64,
    over: &AtomicBool,
) -> io::Result<After> {
    let mut headers = Vec::new();
    if !page.content_type.is_empty() {
        headers.push(("Content-Type", page.content_type.as_str()));
    }
    match page.fault {
        Fault::None => answer(stream, page.status, &headers, &page.body),
        Fault::Delay(time) => {
            std::thread::sleep(time);
            answer(stream, page.status, &headers, &page.body)
        }
        Fault::Gzip => {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
            gzip.write_all(&page.body)?;
            headers.push(("Content-Encoding", "gzip"));
            answer(stream, page.status, &headers, &gzip.finish()?)
        }
        Fault::FalseGzip => {
            headers.push(("Content-Encoding", "gzip"));
            answer(stream, page.status, &headers, &page.body)
        }
        Fault::Chunked(size) => {
            headers.push(("Transfer-Encoding", "chunked"));
            head(stream, page.status, &headers)?;
            for chunk in page.body.chunks(size.max(1)) {
                stream.write_all(format!("{:x}\r\n", chunk.len()).as_bytes())?;
                stream.write_all(chunk)?;
                stream.write_all(b"\r\n")?;
            }
            stream.write_all(b"0\r\n\r\n")?;
            Ok(After::KeepAlive)
        }
        Fault::UntilClose => {
            headers.push(("Connection", "close"));
            head(stream, page.status, &headers)?;
            stream.write_all(&page.body)?;
            Ok(After::Close)
        }
        Fault::Hang => {
            // The read returns when the client closes the connection, or when the exporter stops
            // and closes it.
            let mut byte = [0];
            let _ = stream.read(&mut byte);
            Ok(After::Close)
        }
        Fault::CloseBefore => Ok(After::Close),
        Fault::CloseAfter(count) => {
            let length = page.body.len().to_string();
            headers.push(("Content-Length", &length));
            head(stream, page.status, &headers)?;
            stream.write_all(&page.body[..count.min(page.body.len())])?;
            Ok(After::Close)
        }
        Fault::Endless => {
            headers.push(("Connection", "close"));
            head(stream, page.status, &headers)?;
            let piece = page.body.repeat(1 + (256 << 10) / page.body.len().max(1));
            let mut total = 0;
            while total < ENDLESS_BYTES_MAX && !over.load(Ordering::Relaxed) {
                stream.write_all(&piece)?;
                total += piece.len() as u64;
                sent.fetch_add(piece.len() as u64, Ordering::Relaxed);
            }
            Ok(After::Close)
        }
        Fault::Bomb(size) => {
            headers.push(("Content-Encoding", "gzip"));
            headers.push(("Connection", "close"));
            head(stream, page.status, &headers)?;
            let piece = page.body.repeat(1 + (256 << 10) / page.body.len().max(1));
            // Compress one piece of the body once and send it repeatedly, so that even a busy
            // machine sends the gzip bomb fast.
            let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
            gzip.write_all(&piece)?;
            gzip.flush()?;
            let (header, blocks) = gzip.get_ref().split_at(10);
            let mut piece_crc = flate2::Crc::new();
            let mut crc = flate2::Crc::new();
            piece_crc.update(&piece);
            let mut out = Counted { stream, sent };
            out.write_all(header)?;
            let mut total = 0;
            while total < size && !over.load(Ordering::Relaxed) {
                out.write_all(blocks)?;
                crc.combine(&piece_crc);
                total += piece.len() as u64;
            }
            // An empty final block, then the gzip trailer.
            out.write_all(&[3, 0])?;
            out.write_all(&[crc.sum(), crc.amount()].map(u32::to_le_bytes).concat())?;
            Ok(After::Close)
        }
    }
}

struct Counted<'a> {
    stream: &'a mut TcpStream,
    sent: &'a AtomicU64,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.stream.write(bytes)?;
        self.sent.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

fn head(stream: &mut TcpStream, status: u16, headers: &[(&str, &str)]) -> io::Result<()> {
    stream.write_all(response_head(status, headers).as_bytes())
}
