//! Responds to a scrape request with the target's next body, or with its injected fault.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::args::{ExpositionFormat, FleetArgs};
use super::faults::Fault;
use super::report::{FleetReport, OffGrid, Spread};
use super::sd;
use super::slots;
use crate::body::{self, Churn, Encoder, Format, SharedPart, Skeleton, gzip_around};
use crate::http::request::Request;
use crate::http::server::{Delivery, Handler, Reply, wall_ns};
use crate::profile::{Profile, families};
use crate::replay::Bodies;
use crate::scheme::{CYCLE_MAX, place};
use crate::{output, sys};

/// Each target's bodies repeat in a cycle, and this is the minimum cycle length. If the cache
/// cannot hold that many bodies, they are rendered for each request.
const CYCLE_MIN: u32 = 8;
const OFF_GRID_MAX: usize = 100;
/// The unit in which the arrival times of scrapes are stored, in ns.
const TICK_NS: u64 = 10_000;

#[derive(Default)]
struct Target {
    completed: u64,
    requests: u64,
    /// Arrival times of scrapes in units of 10 us since the fleet's start, ascending.
    arrivals: Vec<u32>,
}

/// Serves the HTTP requests to the simulated targets.
pub(super) struct FleetHandler {
    args: FleetArgs,
    /// The bodies to replay. Without them, bodies are generated.
    bodies: Option<Arc<Bodies>>,
    file_sd: String,
    addresses: Vec<SocketAddr>,
    /// The step of a company's rollouts that `file_sd` shows.
    step: u64,
    skeleton: Skeleton,
    encoder: Encoder,
    targets: Vec<Target>,
    /// Rendered bodies, keyed by target, position in the repeating cycle of bodies, compression and
    /// format.
    cache: HashMap<u64, SharedPart>,
    cached_bytes: usize,
    cache_bytes_max: usize,
    start_ns: u64,
    scrapes: u64,
    completed: u64,
    faults: u64,
    body_bytes: u64,
    scratch: Vec<u8>,
}

impl FleetHandler {
    pub(super) fn new(
        args: &FleetArgs,
        bodies: Option<Arc<Bodies>>,
        file_sd: String,
        addresses: Vec<SocketAddr>,
    ) -> FleetHandler {
        let churn = match args.profile {
            Profile::Churn => Churn::from_percent(args.churn_percent),
            _ => None,
        };
        // Two of the series are reserved for verification: the count of responses, and the number
        // of responses after which the bodies repeat.
        let generated = bodies.as_ref().map_or(args.series as usize - 2, |_| 1);
        let families = families(args.profile, generated);
        let mut skeleton = Skeleton::new(&families, CYCLE_MAX, churn);
        drop(families);
        let mut encoder = Encoder::new();
        let mut scratch = Vec::new();
        let host = args.unlike.then(|| body::host(0));
        skeleton.render(0, Format::Text, host.as_deref(), &mut scratch);
        let one = encoder.encode(&scratch, !args.no_gzip).bytes.len();
        let cache_bytes_max = args.cache_mib as usize * 1024 * 1024;
        let prerender = args.prerender && !args.unlike;
        let copies = match args.unlike {
            true => args.targets as usize,
            // When bodies are rendered at startup, the cache must hold them in both exposition
            // formats, or scrapes would wait for rendering.
            false => 1 + usize::from(prerender),
        };
        let mut cycle = (cache_bytes_max / one / copies).min(CYCLE_MAX as usize) as u32;
        if cycle < CYCLE_MIN {
            cycle = if args.unlike { CYCLE_MAX } else { CYCLE_MIN };
        }
        if let Some(churn) = churn {
            cycle = (cycle / churn.life).max(2) * churn.life;
        }
        skeleton.set_cycle(cycle);
        let mut handler = FleetHandler {
            args: args.clone(),
            bodies,
            file_sd,
            addresses,
            step: 0,
            skeleton,
            encoder,
            targets: (0..args.targets).map(|_| Target::default()).collect(),
            cache: HashMap::new(),
            cached_bytes: 0,
            cache_bytes_max,
            start_ns: wall_ns(),
            scrapes: 0,
            completed: 0,
            faults: 0,
            body_bytes: 0,
            scratch,
        };
        if prerender {
            for place in 0..cycle {
                for format in [Format::Text, Format::OpenMetrics] {
                    handler.shared_part(0, place, format, !args.no_gzip);
                }
            }
        }
        handler
    }

    fn age(&self) -> Duration {
        Duration::from_nanos(wall_ns().saturating_sub(self.start_ns))
    }

    /// Replaces a company's targets whose time has come. The old ones still respond, because agents
    /// differ in how soon they notice.
    fn roll_out(&mut self) {
        let bodies = self.bodies.as_deref();
        let Some(company) = bodies.and_then(|bodies| bodies.recording.company.as_ref()) else {
            return;
        };
        let step = self.age().div_duration_f64(self.args.scrape_interval) as u64;
        if step <= self.step {
            return;
        }
        self.step = step;
        let targets = company.positions() + company.replaced(step);
        self.targets.resize_with(targets as usize, Target::default);
        self.file_sd = sd::file_sd_at(&self.args, bodies, &self.addresses, None, step);
        if let Some(path) = &self.args.file_sd
            && let Err(error) = sd::write_whole(path, &self.file_sd)
        {
            output::note(&format!("fleet: a rollout is postponed: {error}"));
        }
    }

    fn shared_part(&mut self, target: u32, place: u32, format: Format, gzip: bool) -> SharedPart {
        let owner = if self.args.unlike { target } else { 0 };
        let key = u64::from(owner) << 16
            | u64::from(place) << 2
            | u64::from(gzip) << 1
            | u64::from(format == Format::OpenMetrics);
        if let Some(rest) = self.cache.get(&key) {
            return rest.clone();
        }
        self.scratch.clear();
        let host = self.args.unlike.then(|| body::host(target));
        self.skeleton
            .render(place, format, host.as_deref(), &mut self.scratch);
        let rest = self.encoder.encode(&self.scratch, gzip);
        if self.cached_bytes + rest.bytes.len() <= self.cache_bytes_max {
            self.cached_bytes += rest.bytes.len();
            self.cache.insert(key, rest.clone());
        }
        rest
    }

    fn scrape(&mut self, target: u32, request: &Request<'_>) -> Reply {
        let age = self.age();
        let since_start = request.arrival_ns.saturating_sub(self.start_ns) / TICK_NS;
        let state = &mut self.targets[target as usize];
        state
            .arrivals
            .push(u32::try_from(since_start).unwrap_or(u32::MAX));
        state.requests += 1;
        self.scrapes += 1;
        let n = state.completed + 1;
        let fault = self
            .args
            .faults
            .of(target)
            .filter(|_| self.args.faults.strikes(state.requests, age));
        self.faults += u64::from(fault.is_some());
        if fault == Some(Fault::Status500) {
            return Reply::new("500 Internal Server Error", "text/plain", b"on purpose\n");
        }
        let gzip = !self.args.no_gzip && accepts_gzip(request.headers.accept_encoding);
        let number = self.args.first_target + target;
        let mut reply = match &self.bodies {
            Some(bodies) => {
                let protobuf = contains(request.headers.accept, b"vnd.google.protobuf");
                let response =
                    bodies.response(number, n, (wall_ns() / 1_000_000) as i64, protobuf, gzip);
                Reply {
                    rest: Some(response.chunks.into()),
                    token: token(number, response.body_bytes),
                    ..Reply::of(response.head.into_bytes())
                }
            }
            None => self.generated(number, n, request, gzip),
        };
        reply.delivery = match fault {
            None | Some(Fault::Status500) => Delivery::Plain,
            Some(Fault::Slow) => Delivery::Late(self.args.faults.slow_delay),
            Some(Fault::Dribble) => Delivery::Dribble(self.args.faults.slow_delay),
            Some(Fault::Truncate) => Delivery::Cut,
            Some(Fault::Down) => Delivery::HangUp,
        };
        reply
    }

    fn generated(&mut self, number: u32, n: u64, request: &Request<'_>, gzip: bool) -> Reply {
        let format = match self.args.format {
            ExpositionFormat::Text => Format::Text,
            ExpositionFormat::Openmetrics => Format::OpenMetrics,
            ExpositionFormat::Auto if accepts_openmetrics(request.headers.accept) => {
                Format::OpenMetrics
            }
            ExpositionFormat::Auto => Format::Text,
        };
        let place = place(number, n, self.skeleton.cycle());
        let rest = self.shared_part(number, place, format, gzip);
        response(number, n, format, gzip, rest, self.args.unlike)
    }

    /// The `instance` label of the target at this place in the fleet.
    fn instance(&self, target: usize) -> String {
        let Some(Bodies { recording, .. }) = self.bodies.as_deref() else {
            return sd::instance(target as u32);
        };
        recording.instance(self.args.first_target + target as u32)
    }

    /// Builds the report. With `since`, the statistics on scrape timing cover only the most recent
    /// period of that length.
    pub(super) fn report(&self, since: Option<Duration>) -> FleetReport {
        let age = self.age();
        let from = since.map_or(0, |since| {
            (age.saturating_sub(since).as_micros() / 10) as u32
        });
        let interval = (self.args.scrape_interval.as_micros() / 10) as u32;
        let mut lateness = Histogram::<u64>::new(3).expect("BUG: invalid histogram precision");
        let mut jitter = lateness.clone();
        let mut report = FleetReport {
            targets: self.args.targets,
            series_per_target: self.args.series,
            seconds: age.as_secs_f64(),
            scrape_interval_seconds: self.args.scrape_interval.as_secs_f64(),
            scrapes: self.scrapes,
            completed: self.completed,
            faults: self.faults,
            body_bytes: self.body_bytes,
            ..FleetReport::default()
        };
        for (target, state) in self.targets.iter().enumerate() {
            let start = state.arrivals.partition_point(|at| *at < from);
            let slots = slots::measure(&state.arrivals[start..], interval);
            report.targets_scraped += u32::from(!slots.jitter.is_empty());
            report.slots_missed += slots.missed;
            report.slots_doubled += slots.doubled;
            // A single scrape only fixes the target's offset within the interval, and says nothing
            // about jitter.
            if slots.jitter.len() > 1 {
                for (late, off) in slots.lateness.iter().zip(&slots.jitter) {
                    lateness.saturating_record(u64::from(*late));
                    jitter.saturating_record(u64::from(*off));
                }
            }
            if slots.missed + slots.doubled > 0 && report.off_grid.len() < OFF_GRID_MAX {
                report.off_grid.push(OffGrid {
                    instance: self.instance(target),
                    missed: slots.missed,
                    doubled: slots.doubled,
                });
            }
        }
        report.lateness = Spread::of(&lateness, 0.01);
        report.jitter = Spread::of(&jitter, 0.01);
        report.cpu_us_per_scrape = sys::thread_cpu_seconds() * 1e6 / self.scrapes.max(1) as f64;
        report
    }

    /// Responds with JSON that maps each `instance` to the ages in ms of its scrapes within the
    /// last `since`.
    fn arrivals(&self, since: Duration) -> Reply {
        let age = (self.age().as_micros() / 10) as u32;
        let from = age.saturating_sub((since.as_micros() / 10) as u32);
        let mut ago_ms = serde_json::Map::new();
        for (target, state) in self.targets.iter().enumerate() {
            let start = state.arrivals.partition_point(|at| *at < from);
            let each = state.arrivals[start..].iter();
            let list: Vec<f64> = each.map(|at| f64::from(age - at) / 100.0).collect();
            ago_ms.insert(self.instance(target), list.into());
        }
        let json = serde_json::Value::Object(ago_ms).to_string();
        Reply::new("200 OK", "application/json", json.as_bytes())
    }
}

impl Handler for FleetHandler {
    fn respond(&mut self, request: &Request<'_>) -> Reply {
        let (path, query) = request.path.split_once('?').unwrap_or((request.path, ""));
        if request.method != "GET" {
            return Reply::new("405 Method Not Allowed", "text/plain", b"GET only\n");
        }
        self.roll_out();
        let target = path
            .strip_prefix("/t/")
            .and_then(|rest| rest.strip_suffix("/metrics"))
            .and_then(|number| number.parse::<u32>().ok())
            .and_then(|number| number.checked_sub(self.args.first_target))
            .filter(|target| (*target as usize) < self.targets.len());
        if let Some(target) = target {
            return self.scrape(target, request);
        }
        let since_ms = query.strip_prefix("since_ms=");
        let since = since_ms.and_then(|ms| ms.parse().ok().map(Duration::from_millis));
        match path {
            "/sd" => Reply::new("200 OK", "application/json", self.file_sd.as_bytes()),
            "/-/ready" | "/-/healthy" => Reply::new("200 OK", "text/plain", b"ready\n"),
            "/report" => Reply::json(&self.report(since)),
            "/arrivals" => match since {
                Some(since) => self.arrivals(since),
                None => Reply::new("400 Bad Request", "text/plain", b"since_ms=N is missing\n"),
            },
            _ => Reply::new("404 Not Found", "text/plain", b"see /sd for the targets\n"),
        }
    }

    fn completed(&mut self, token: u64) {
        // A scrape reply's token holds the body's length in its high 32 bits and the target number
        // plus 1 in its low 32 bits. Other replies have the token 0.
        let first = u64::from(self.args.first_target) + 1;
        let target = (token & 0xffff_ffff).checked_sub(first);
        let Some(target) = target.and_then(|at| self.targets.get_mut(at as usize)) else {
            return;
        };
        target.completed += 1;
        self.completed += 1;
        self.body_bytes += token >> 32;
    }
}

fn response(
    target: u32,
    n: u64,
    format: Format,
    gzip: bool,
    rest: SharedPart,
    unlike: bool,
) -> Reply {
    let host = unlike.then(|| body::host(target));
    let mut front = Vec::with_capacity(512);
    body::prefix(target, n, format, host.as_deref(), &mut front);
    let (before, back, back_len) = if gzip {
        let (before, back) = gzip_around(&front, &rest);
        (before, back, 8)
    } else {
        (front, [0; 8], 0)
    };
    let length = before.len() + rest.bytes.len() + back_len;
    let mut head = Vec::with_capacity(256 + before.len());
    head.extend_from_slice(b"HTTP/1.1 200 OK\r\nContent-Type: ");
    head.extend_from_slice(match format {
        Format::Text => b"text/plain; version=0.0.4; charset=utf-8".as_slice(),
        Format::OpenMetrics => b"application/openmetrics-text; version=1.0.0; charset=utf-8",
    });
    if gzip {
        head.extend_from_slice(b"\r\nContent-Encoding: gzip");
    }
    head.extend_from_slice(b"\r\nContent-Length: ");
    head.extend_from_slice(length.to_string().as_bytes());
    head.extend_from_slice(b"\r\n\r\n");
    head.extend_from_slice(&before);
    Reply {
        head,
        rest: Some(rest.bytes),
        back,
        back_len,
        delivery: Delivery::Plain,
        token: token(target, length),
        close: false,
    }
}

fn token(target: u32, body_bytes: usize) -> u64 {
    (body_bytes as u64) << 32 | (u64::from(target) + 1)
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

fn accepts_gzip(accept_encoding: &[u8]) -> bool {
    contains(accept_encoding, b"gzip")
}

/// Whether the Accept header lists OpenMetrics 1.0.0. Scrapers that support it list it first, so
/// the q values are ignored.
fn accepts_openmetrics(accept: &[u8]) -> bool {
    accept.split(|byte| *byte == b',').any(|range| {
        contains(range, b"application/openmetrics-text") && contains(range, b"version=1.0.0")
    })
}
