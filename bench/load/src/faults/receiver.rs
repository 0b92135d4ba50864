//! Runs Prometheus behind a proxy that can fail for single nodes, and reads what was stored.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use serde::Deserialize;

use super::evidence::{Arrival, Ms, NUMBER, Series, Traffic, now};
use super::exporters::{Active, hang_up, sender};
use super::node::write;
use super::plan::Kind;
use crate::error::Error;
use crate::http::client;
use crate::http::request::Request;
use crate::http::server::{Handler, Reply};
use crate::output;
use crate::process::Process;
use crate::scheme::STALE_NAN;
use crate::sink::decode::{Sample, WriteRequest};

/// Starts a Prometheus with its defaults, and so without an out-of-order window.
pub(super) fn start(program: &Path, address: SocketAddr, dir: &Path) -> Result<Process, Error> {
    let config = dir.join("prometheus.yml");
    write(&config, "global: {}\n")?;
    let arguments = [
        format!("--config.file={}", config.display()),
        format!("--storage.tsdb.path={}", dir.join("tsdb").display()),
        format!("--web.listen-address={address}"),
        "--web.enable-remote-write-receiver".to_owned(),
    ];
    Process::start(
        "prometheus",
        program,
        &arguments,
        dir.join("prometheus.log"),
        None,
    )
}

#[derive(Deserialize)]
struct PlannedResponse {
    data: Data,
}

#[derive(Deserialize)]
struct Data {
    result: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    metric: BTreeMap<String, String>,
    values: Vec<(f64, String)>,
}

/// A series with the time and value of each sample.
type Stored = (Series, Vec<(Ms, f64)>);

/// The raw samples of the last `seconds`, with times since the Unix epoch.
pub(super) fn stored(address: SocketAddr, seconds: u32) -> Result<Vec<Stored>, Error> {
    let path = format!("/api/v1/query?query=%7Bjob%3D%22drill%22%7D%5B{seconds}s%5D");
    let response: PlannedResponse = output::fetch(address, &path)?;
    let read = |row: Row| {
        let series = Series::of(|name| row.metric.get(name).map(String::as_str))?;
        let sample = |(at, value): &(f64, String)| {
            ((at * 1e3).round() as Ms, value.parse().unwrap_or(f64::NAN))
        };
        Some((series, row.values.iter().map(sample).collect()))
    };
    Ok(response.data.result.into_iter().filter_map(read).collect())
}

/// Forwards remote write and records the outcome, with times since the Unix epoch.
pub(super) struct Proxy {
    prometheus: SocketAddr,
    active: Active,
    newest: BTreeMap<Series, Ms>,
    pub(super) traffic: Traffic,
    /// Set if a request's outcome is unknown, so that the records cannot be trusted.
    pub(super) trouble: Option<String>,
}

impl Proxy {
    pub(super) fn new(prometheus: SocketAddr, active: Active) -> Proxy {
        Proxy {
            prometheus,
            active,
            newest: BTreeMap::new(),
            traffic: Traffic::default(),
            trouble: None,
        }
    }

    fn forward(&mut self, request: &Request<'_>) -> Result<Reply, Error> {
        // Debian's Prometheus is built without its receiver of OTLP.
        let translated = crate::otlp::as_remote_write(request.body)
            .and_then(|plain| snap::raw::Encoder::new().compress_vec(&plain).ok());
        let (sent, encoding) = match &translated {
            Some(body) => (&body[..], &b"snappy"[..]),
            None => (request.body, request.headers.content_encoding),
        };
        let headers = format!(
            "Content-Type: {}\r\nContent-Encoding: {}\r\nContent-Length: {}\r\n",
            String::from_utf8_lossy(request.headers.content_type),
            String::from_utf8_lossy(encoding),
            sent.len()
        );
        let (status, body) = client::send(
            self.prometheus,
            request.method,
            request.path,
            &headers,
            sent,
        )?;
        let accepted = (200..300).contains(&status);
        match decode(sent) {
            Some(samples) if accepted => samples
                .into_iter()
                .for_each(|(series, sample)| self.accepted(series, sample)),
            Some(samples) if status == 400 => samples
                .into_iter()
                .for_each(|(series, sample)| self.refused(series, sample)),
            None if accepted => self.trouble = Some("an accepted request cannot be decoded".into()),
            _ => {}
        }
        Ok(Reply::new(
            &format!("{status} Forwarded"),
            "text/plain",
            &body,
        ))
    }

    fn accepted(&mut self, series: Series, sample: Sample) {
        let timestamp = sample.timestamp_ms;
        let newest = self.newest.entry(series.clone()).or_default();
        // Prometheus silently drops a sample that follows a newer one of its series in the same
        // request.
        if timestamp <= *newest {
            return;
        }
        *newest = timestamp;
        if sample.bits == STALE_NAN {
            self.traffic.markers.insert((series, timestamp));
        } else if series.name == NUMBER {
            self.traffic.arrivals.push(Arrival {
                target: series.target,
                at: now(),
                timestamp,
            });
        }
    }

    fn refused(&mut self, series: Series, sample: Sample) {
        if sample.bits == STALE_NAN {
            self.traffic
                .refused_markers
                .insert((series, sample.timestamp_ms));
        } else if series.name.starts_with("drill_") {
            self.traffic
                .refused
                .insert((series.target, f64::from_bits(sample.bits) as u64));
        }
    }
}

/// Decodes the samples of a snappy-compressed remote write 1.0 request.
fn decode(body: &[u8]) -> Option<Vec<(Series, Sample)>> {
    let plain = snap::raw::Decoder::new().decompress_vec(body).ok()?;
    let mut request = WriteRequest::new(&plain);
    let mut samples = Vec::new();
    while let Some(encoded) = request.next_series().ok()? {
        let labels = encoded.label_pairs().ok()?;
        let series = Series::of(|wanted| {
            let (_, value) = labels.iter().find(|(name, _)| *name == wanted.as_bytes())?;
            std::str::from_utf8(value).ok()
        })?;
        request
            .samples(&encoded, |sample| samples.push((series.clone(), sample)))
            .ok()?;
    }
    Some(samples)
}

impl Handler for Proxy {
    fn respond(&mut self, request: &Request<'_>) -> Reply {
        let Some((node, _)) = sender(request) else {
            return Reply::new("401 Unauthorized", "text/plain", b"");
        };
        let away = self.active.find(Kind::ReceiverAll, node);
        match away.or_else(|| self.active.find(Kind::ReceiverOne, node)) {
            Some(fault) if fault.hangs_up() => hang_up(),
            Some(_) => Reply::new("503 Service Unavailable", "text/plain", b""),
            None => self.forward(request).unwrap_or_else(|error| {
                self.trouble = Some(error.to_string());
                hang_up()
            }),
        }
    }

    fn completed(&mut self, _token: u64) {}
}
