//! A server whose targets try to take all memory, in each way and format.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringscrape_tests::families::{CONTENT_TYPE, GAUGE, HISTOGRAM, Message, family};
use ringscrape_tests::server::{After, Server};

pub(super) const FORMATS: [&str; 3] = ["text", "openmetrics", "protobuf"];
/// The bodies of all kinds but `churn` have no end.
pub(super) const KINDS: [&str; 5] = ["distinct", "repeated", "values", "histograms", "churn"];
/// An endless body ends after this many bytes, if the client has not stopped reading.
const BYTES_MAX: usize = 1 << 30;
const BUCKETS: u64 = 20_000;

/// Serves `/KIND/FORMAT/ANYTHING`. Each scrape of the kind `churn` has `churn` new series.
pub(super) fn start(churn: u64) -> Server {
    let next = AtomicU64::new(0);
    Server::start(&[Ipv4Addr::LOCALHOST.into()], 0, move |request, stream| {
        let mut path = request.path().split('/').skip(1);
        let kind = path.next().unwrap_or("");
        let format = path.next().unwrap_or("");
        let first = next.fetch_add(1, Relaxed) << 32;
        let count = if kind == "churn" { churn } else { 1 << 32 };
        serve(stream, kind, format, first..first + count)
    })
}

fn serve(
    stream: &mut TcpStream,
    kind: &str,
    format: &str,
    numbers: std::ops::Range<u64>,
) -> io::Result<After> {
    let content_type = match format {
        "protobuf" => CONTENT_TYPE,
        "openmetrics" => "application/openmetrics-text; version=1.0.0",
        _ => "text/plain; version=0.0.4",
    };
    let head = format!("HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nConnection: close");
    let mut out = io::BufWriter::with_capacity(64 << 10, stream);
    write!(out, "{head}\r\n\r\n")?;
    if kind == "histograms" && format != "protobuf" {
        out.write_all(b"# TYPE h histogram\n")?;
    }
    let padding = "v".repeat(if kind == "values" { 500_000 } else { 0 });
    let native = (kind == "histograms" && format == "protobuf").then(native_histogram);
    let mut bytes = 0;
    for number in numbers {
        let value = format!("{}{padding}", if kind == "repeated" { 0 } else { number });
        let metric = || Message::default().label("n", &value);
        let piece = match (&native, format) {
            (Some(native), _) => family("h", "", HISTOGRAM, &[metric().inner(7, native)]),
            (None, "protobuf") => family("a", "", GAUGE, &[metric()]),
            // One classic histogram without end, which the job converts to a native one.
            _ if kind == "histograms" => format!("h_bucket{{le=\"{number}\"}} 1\n").into(),
            _ => format!("a{{n=\"{value}\"}} 1\n").into(),
        };
        out.write_all(&piece)?;
        bytes += piece.len();
        if bytes > BYTES_MAX {
            break;
        }
    }
    if format == "openmetrics" {
        out.write_all(b"# EOF\n")?;
    }
    out.flush()?;
    Ok(After::Close)
}

/// A valid histogram with one observation in each of `BUCKETS` buckets.
fn native_histogram() -> Message {
    let span = Message::default().signed(1, 0).number(2, BUCKETS);
    let histogram = Message::default().number(1, BUCKETS).signed(5, 8);
    // The packed, zigzag-encoded differences between the counts: 1, then zeros.
    let deltas = format!("\x02{}", "\0".repeat(BUCKETS as usize - 1));
    histogram.inner(12, &span).text(13, &deltas)
}
