//! Provides the requests and bodies that the fetcher's tests share.

use super::*;
use ringscrape_model::settings::{ScrapeProtocol, ScrapeRules};
use std::sync::Arc;

mod gzip;
mod http2;
mod inflaters;
mod loopback;
mod many;
mod memory;
mod response;
mod ring;
mod scripted;
mod server;
mod sink;
mod tls;
mod tls_peers;

pub(super) fn rules() -> ScrapeRules {
    ScrapeRules {
        scrape_protocols: vec![
            ScrapeProtocol::OpenMetricsText1_0_0,
            ScrapeProtocol::PrometheusText0_0_4,
        ],
        ..ScrapeRules::default()
    }
}

pub(super) fn request(host: &str, path: &str) -> FetchRequest {
    let settings = Arc::new(RequestSettings::new(&rules(), 10_000));
    FetchRequest::new(host, path, settings).unwrap()
}

/// A well-formed text body of about `bytes` bytes.
pub(super) fn exposition(bytes: usize) -> Vec<u8> {
    let mut body = b"# HELP a Some counter.\n# TYPE a counter\n".to_vec();
    let mut n = 0;
    while body.len() < bytes {
        body.extend_from_slice(format!("a{{n=\"{n}\"}} {}\n", n * 17).as_bytes());
        n += 1;
    }
    body
}

pub(super) fn gzip(content: &[u8]) -> Vec<u8> {
    use std::io::Write;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

const GZIP: &str = "Content-Encoding: gzip\r\n";

/// How the end of a response body is signalled.
#[derive(Debug, Clone, PartialEq)]
enum BodyFraming {
    Length,
    Chunks(Vec<usize>),
    Close,
}

/// Builds a whole response with status 200. Each header line in `fields` must end with CRLF.
fn ok(fields: &str, body: &[u8]) -> Vec<u8> {
    framed(fields, body, &BodyFraming::Length)
}

fn framed(fields: &str, content: &[u8], form: &BodyFraming) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n{fields}");
    let length = content.len();
    match form {
        BodyFraming::Length => {
            let head = format!("{head}Content-Length: {length}\r\n\r\n");
            [head.as_bytes(), content].concat()
        }
        BodyFraming::Close => [head.as_bytes(), b"\r\n", content].concat(),
        BodyFraming::Chunks(sizes) => {
            let mut data = format!("{head}Transfer-Encoding: chunked\r\n\r\n").into_bytes();
            for chunk in parts(content, sizes) {
                data.extend(format!("{:x}\r\n", chunk.len()).bytes());
                data.extend_from_slice(chunk);
                data.extend(b"\r\n");
            }
            data.extend(b"0\r\n\r\n");
            data
        }
    }
}

/// Splits `data` into parts, cycling through the lengths in `cuts`. No part is empty.
pub(super) fn parts<'a>(data: &'a [u8], cuts: &[usize]) -> Vec<&'a [u8]> {
    let mut parts = Vec::new();
    let mut rest = data;
    for cut in cuts.iter().cycle() {
        if rest.is_empty() {
            break;
        }
        let (part, after) = rest.split_at((*cut).clamp(1, rest.len()));
        parts.push(part);
        rest = after;
    }
    parts
}
