//! A mock remote-write receiver with scripted responses, which records samples by request path.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::server::{After, Request, Server, answer};
use crate::write_request;

pub use crate::write_request::{Histogram, Labels, Series};

/// The NaN bit pattern of a staleness marker. Source: Prometheus `model/value`.
pub const STALE_BITS: u64 = 0x7ff0_0000_0000_0002;

/// One received sample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// Label names and values, in the order in which they were sent.
    pub labels: Arc<Labels>,
    /// The value as raw bits, so that different NaNs can be told apart.
    pub value_bits: u64,
    /// Milliseconds since the epoch.
    pub timestamp_ms: i64,
}

impl Sample {
    /// The value of a label, if it is there.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, value)| value.as_str())
    }

    /// The metric name, or an empty string.
    pub fn name(&self) -> &str {
        self.label("__name__").unwrap_or("")
    }

    /// Whether this is a staleness marker.
    pub fn is_stale(&self) -> bool {
        self.value_bits == STALE_BITS
    }

    /// The value as a float.
    pub fn value(&self) -> f64 {
        f64::from_bits(self.value_bits)
    }
}

/// A scripted response to a remote-write request.
#[derive(Debug, Clone)]
pub struct ScriptedResponse {
    /// Status code; only 2xx responses record the samples.
    pub status: u16,
    /// How long to wait before responding.
    pub delay: Duration,
    /// Retry-After in seconds, if any.
    pub retry_after: Option<u32>,
    /// The response body, such as an error message.
    pub body: String,
}

impl ScriptedResponse {
    /// An immediate response with this status and an empty body.
    pub fn status(status: u16) -> Self {
        Self {
            status,
            delay: Duration::ZERO,
            retry_after: None,
            body: String::new(),
        }
    }

    /// Returns this response with `body` as its body.
    #[must_use]
    pub fn with_body(mut self, body: &str) -> Self {
        body.clone_into(&mut self.body);
        self
    }
}

#[derive(Debug, Default)]
struct State {
    by_path: HashMap<String, Vec<Sample>>,
    histograms: HashMap<String, Vec<(Arc<Labels>, Histogram)>>,
    arrivals: HashMap<String, Vec<(Instant, usize)>>,
    known: HashMap<Labels, Arc<Labels>>,
    requests: u64,
    refused: u64,
    is_unavailable: bool,
    violations: Vec<String>,
}

/// A running receiver. Dropping it stops it.
#[derive(Debug)]
pub struct Recorder {
    server: Server,
    state: Arc<Mutex<State>>,
}

impl Recorder {
    /// Starts a receiver that accepts every request with 204.
    pub fn start() -> Self {
        Self::scripted(|_| ScriptedResponse::status(204))
    }

    /// Starts a receiver that calls `script` with the request number (from 1) to choose each
    /// response.
    pub fn scripted(script: impl Fn(u64) -> ScriptedResponse + Send + Sync + 'static) -> Self {
        Self::scripted_on(0, script)
    }

    /// Starts a receiver that calls `script` with the request to choose each response.
    pub fn judging(script: impl Fn(&Request) -> ScriptedResponse + Send + Sync + 'static) -> Self {
        Self::start_on(0, move |_, request| script(request))
    }

    /// Starts a receiver on `port` that calls `script` with the request number (from 1) to choose
    /// each response.
    pub fn scripted_on(
        port: u16,
        script: impl Fn(u64) -> ScriptedResponse + Send + Sync + 'static,
    ) -> Self {
        Self::start_on(port, move |number, _| script(number))
    }

    fn start_on(
        port: u16,
        script: impl Fn(u64, &Request) -> ScriptedResponse + Send + Sync + 'static,
    ) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        let host = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let server = Server::start(&[host], port, move |request, stream| {
            let (number, is_unavailable) = {
                let mut state = shared.lock().map_err(|_| io::Error::other("poisoned"))?;
                state.requests += 1;
                (state.requests, state.is_unavailable)
            };
            let reply = match is_unavailable {
                true => ScriptedResponse::status(503),
                false => script(number, request),
            };
            if !reply.delay.is_zero() {
                std::thread::sleep(reply.delay);
            }
            {
                let mut state = shared.lock().map_err(|_| io::Error::other("poisoned"))?;
                if (200..300).contains(&reply.status) {
                    state.record(request);
                } else {
                    state.refused += 1;
                }
            }
            let retry = reply.retry_after.map(|seconds| seconds.to_string());
            let mut headers = Vec::new();
            if let Some(retry) = &retry {
                headers.push(("Retry-After", retry.as_str()));
            }
            answer(stream, reply.status, &headers, reply.body.as_bytes())?;
            Ok(After::KeepAlive)
        });
        Self { server, state }
    }

    /// While set, every request is answered with 503.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.lock().is_unavailable = is_unavailable;
    }

    /// The address on which the receiver listens.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// The remote-write URL for `path`. Samples are recorded separately for each path.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address())
    }

    /// Samples written to `path` so far, in order of arrival.
    pub fn samples(&self, path: &str) -> Vec<Sample> {
        self.with(path, <[Sample]>::to_vec)
    }

    /// The values of a metric as integers, in order of arrival, without staleness markers.
    pub fn values(&self, path: &str, name: &str) -> Vec<u64> {
        self.with(path, |samples| {
            let own = samples.iter().filter(|s| s.name() == name && !s.is_stale());
            own.map(|sample| sample.value() as u64).collect()
        })
    }

    /// Waits until `pick` accepts at least `count` of the samples written to `path`.
    #[track_caller]
    pub fn wait_for(&self, path: &str, count: usize, pick: impl Fn(&Sample) -> bool) {
        let what = format!("{count} matching samples arrive at {path}");
        let limit = Duration::from_secs(60);
        crate::wait::until_true(&what, limit, || self.count(path, &pick) >= count);
    }

    /// Native histograms written to `path` so far, in order of arrival.
    pub fn histograms(&self, path: &str) -> Vec<(Arc<Labels>, Histogram)> {
        let state = self.lock();
        let histograms = state.histograms.get(&format!("/{path}"));
        histograms.cloned().unwrap_or_default()
    }

    /// Calls `look` with the samples written to `path` so far, without copying them.
    pub fn with<T>(&self, path: &str, look: impl FnOnce(&[Sample]) -> T) -> T {
        let state = self.lock();
        look(
            state
                .by_path
                .get(&format!("/{path}"))
                .map_or(&[], Vec::as_slice),
        )
    }

    /// For each accepted request to `path`: its arrival time, and the total number of samples
    /// received up to and including it.
    pub fn arrivals(&self, path: &str) -> Vec<(Instant, usize)> {
        let state = self.lock();
        let arrivals = state.arrivals.get(&format!("/{path}"));
        arrivals.cloned().unwrap_or_default()
    }

    /// Counts the samples written to `path` that match `pick`.
    pub fn count(&self, path: &str, pick: impl Fn(&Sample) -> bool) -> usize {
        self.with(path, |samples| samples.iter().filter(|s| pick(s)).count())
    }

    /// Requests so far, and how many of them were not answered with 2xx.
    pub fn requests(&self) -> (u64, u64) {
        let state = self.lock();
        (state.requests, state.refused)
    }

    /// Forgets all recorded samples and violations of the remote-write specification.
    pub fn clear(&self) {
        let mut state = self.lock();
        state.by_path.clear();
        state.arrivals.clear();
        state.violations.clear();
    }

    /// Breaches of the remote-write 1.0 specification seen so far.
    pub fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    /// Waits until all connections are served and closed. Call this after the clients have exited.
    pub fn wait_idle(&self) {
        self.server.wait_idle();
    }

    /// Stops the receiver; new connections are refused.
    pub fn stop(&mut self) {
        self.server.stop();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("BUG: the recorder's state is never poisoned")
    }
}

impl State {
    fn record(&mut self, request: &Request) {
        // Expect remote write 1.0 with snappy, or VictoriaMetrics' variant with zstd.
        let is_zstd = request.header("content-encoding") == Some("zstd");
        let (encoding, version) = if is_zstd {
            ("zstd", ("x-victoriametrics-remote-write-version", "1"))
        } else {
            ("snappy", ("x-prometheus-remote-write-version", "0.1.0"))
        };
        let expected = [
            ("content-encoding", encoding),
            ("content-type", "application/x-protobuf"),
            version,
        ];
        for (name, value) in expected {
            if request.header(name) != Some(value) {
                self.violate(format!("header {name}: {:?}", request.header(name)));
            }
        }
        let decoded = decode(request);
        match decoded {
            Ok(all) => {
                for series in all {
                    self.record_series(&request.target, series);
                }
                let path = &request.target;
                let samples = self.by_path.get(path).map_or(0, Vec::len);
                let arrivals = self.arrivals.entry(path.clone()).or_default();
                arrivals.push((Instant::now(), samples));
            }
            Err(error) => self.violate(error),
        }
    }

    fn record_series(&mut self, path: &str, series: write_request::Series) {
        let labels = match self.known.entry(series.labels) {
            Entry::Occupied(known) => Arc::clone(known.get()),
            Entry::Vacant(new) => {
                let labels = Arc::new(new.key().clone());
                let fault = fault_of(&labels);
                new.insert(Arc::clone(&labels));
                if let Some(fault) = fault {
                    self.violate(format!("{fault}: {labels:?}"));
                }
                labels
            }
        };
        let histograms = self.histograms.entry(path.to_owned()).or_default();
        histograms.extend(
            series
                .histograms
                .into_iter()
                .map(|histogram| (Arc::clone(&labels), histogram)),
        );
        let list = self.by_path.entry(path.to_owned()).or_default();
        for (value_bits, timestamp_ms) in series.samples {
            list.push(Sample {
                labels: Arc::clone(&labels),
                value_bits,
                timestamp_ms,
            });
        }
    }

    fn violate(&mut self, what: String) {
        if self.violations.len() < 20 {
            self.violations.push(what);
        }
    }
}

/// Decodes the series of a remote-write 1.0 request, compressed with snappy or (as for
/// VictoriaMetrics) zstd.
///
/// # Errors
/// If the body is malformed.
pub fn decode(request: &Request) -> Result<Vec<Series>, String> {
    let encoding = request.header("content-encoding").unwrap_or("none");
    let plain = if encoding == "zstd" {
        zstd::stream::decode_all(&request.body[..]).map_err(|error| error.to_string())
    } else {
        let plain = snap::raw::Decoder::new().decompress_vec(&request.body);
        plain.map_err(|error| error.to_string())
    };
    plain
        .map_err(|error| format!("not {encoding}: {error}"))
        .and_then(|bytes| write_request::decode(&bytes))
        .map(|request| request.series)
}

fn fault_of(labels: &Labels) -> Option<&'static str> {
    if labels.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        Some("label name twice")
    } else if labels.windows(2).any(|pair| pair[0].0 > pair[1].0) {
        Some("labels not sorted")
    } else if labels
        .iter()
        .any(|(name, value)| name.is_empty() || value.is_empty())
    {
        Some("empty label name or value")
    } else {
        None
    }
}
