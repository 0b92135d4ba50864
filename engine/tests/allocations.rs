//! Sends bodies through the scrape path and the WAL, and counts the allocations and their bytes.
//!
//! Not covered: the sockets, the remote-write requests, and the executor's allocations for each
//! file write.

use ringscrape_config::Config;
use ringscrape_engine::config::model::ScrapeRules;
use ringscrape_engine::matcher::Tables;
use ringscrape_engine::parse::Dialect;
use ringscrape_engine::scrape::{BodyReader, Report, TargetState};
use ringscrape_remote_write::construct::Template;
use ringscrape_remote_write::derive::Deriver;
use ringscrape_remote_write::encode::{Options, positions};
use ringscrape_remote_write::request::{Compression, Compressor, Form, OpenRequest};
use ringscrape_wal::definition::{Route, Target, next_id};
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::reader::LogReader;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::segments::DiskRead;
use ringscrape_wal::storage::{MemoryStorage, Storage};
use ringscrape_wal::tail::TailRead;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;

/// A global allocator that counts each thread's allocations and live bytes.
struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
}

fn count(bytes: isize) {
    LIVE_BYTES.set(LIVE_BYTES.get() + bytes);
    ALLOCATIONS.with(|count| count.set(count.get() + 1));
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size() as isize);
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.dealloc(place, layout) }
    }
    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.realloc(place, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const SERIES: usize = 1_000;
const TARGETS: usize = 4;
/// The number of bodies that scrapes cycle through; they differ only in their values.
const BODIES: usize = 7;
/// How many bytes of a body are fed to the parser at a time.
const WINDOW_BYTES: usize = 16 << 10;
/// The number of scrapes between two simulated rounds of writing the WAL to disk and sending its
/// records.
const VISIT_EVERY: usize = 40;

/// Builds a body like node_exporter's, with comment lines, integers, decimals and `%g` numbers.
fn body(scrape: usize) -> String {
    let mut body = String::new();
    for family in 0..SERIES / 20 {
        let name = format!("node_family_{family}_total");
        body += &format!("# HELP {name} What it counts, in a line.\n# TYPE {name} counter\n");
        for cpu in 0..20 {
            let value = match cpu % 4 {
                0 => format!("{}", 17 * cpu + scrape),
                1 => format!("{:.2}", 3.25 * (cpu + scrape) as f64),
                2 => format!("{}.{}e+09", 1 + cpu % 9, 123_456 + scrape),
                _ => "0".to_owned(),
            };
            body += &format!("{name}{{cpu=\"{cpu}\",mode=\"idle\"}} {value}\n");
        }
    }
    body
}

/// The components of a shard that a scraped body passes through on its way to the remote-write
/// endpoints.
struct Shard {
    tables: Tables,
    targets: Vec<(Arc<Target>, TargetState)>,
    route: Arc<Route>,
    wal: ShardLog,
    writes: Vec<Write>,
    read_to: Position,
    samples_read: u64,
    file_bytes: u64,
    now_ms: i64,
}

impl Shard {
    fn new() -> Self {
        let rules = Arc::new(ScrapeRules::default());
        let target = |number| {
            let labels = [("instance", format!("n{number}:9100")), ("job", "n".into())];
            let target = Arc::new(Target {
                id: next_id(),
                key: 1 + number as u64,
                labels: labels.map(|(n, v)| (n.into(), v.into())).into(),
            });
            (target.clone(), TargetState::new(target, rules.clone()))
        };
        let wal = ShardLog::new(LogOptions::default(), 1);
        Self {
            tables: Tables::with_pool(wal.pool().clone()),
            targets: (0..TARGETS).map(target).collect(),
            route: Arc::new(Route {
                id: next_id(),
                endpoints: Box::new(["receiver".into()]),
            }),
            read_to: wal.begin(),
            wal,
            writes: Vec::new(),
            samples_read: 0,
            file_bytes: 0,
            now_ms: 1_700_000_000_000,
        }
    }

    fn scrape(&mut self, target: usize, body: &[u8]) -> u32 {
        self.now_ms += 1_000;
        let (target, state) = &mut self.targets[target];
        let mut walk = BodyReader::begin(&mut self.tables, state, Dialect::Text);
        let mut from = 0;
        let mut to = 0;
        while to < body.len() {
            to = body.len().min(to + WINDOW_BYTES);
            let last = to == body.len();
            from += walk.feed(&body[from..to], last).expect("a good body");
        }
        let report = Report {
            timestamp_ms: self.now_ms,
            now_ms: self.now_ms,
            duration_s: 0.01,
            timeout_s: 10.0,
            body_bytes: body.len() as u64,
        };
        let outcome = walk.finish(&mut self.tables, state, &report);
        let scrape = self.wal.pool().share(Scrape {
            target: target.clone(),
            route: self.route.clone(),
            timestamp_ms: outcome.timestamp_ms,
            layout: outcome.layout,
            values: outcome.values,
            stale: outcome.stale,
            sides: outcome.sides,
        });
        self.wal.append(scrape, self.now_ms);
        outcome.stats.matched
    }

    /// Simulates writing the WAL to its files, and a remote-write endpoint reading and
    /// acknowledging the records.
    fn visit(&mut self) {
        self.wal.take_writes_into(self.now_ms, &mut self.writes);
        for write in self.writes.drain(..) {
            if let Write::Bytes {
                segment,
                offset,
                bytes,
            } = write
            {
                let offset = offset + bytes.len() as u32;
                self.file_bytes += bytes.len() as u64;
                self.wal.written(Position { segment, offset });
                self.wal.synced(Position { segment, offset });
                self.wal.give_back(bytes);
            }
        }
        while let TailRead::Entry(entry) = self.wal.tail_after(self.read_to) {
            let entry = entry.clone();
            self.samples_read += entry.scrape.values.len() as u64;
            self.read_to = entry.end;
        }
        self.wal.release(self.read_to);
    }

    fn run(&mut self, scrapes: usize, bodies: &[String]) -> u64 {
        let mut matched = 0;
        for scrape in 0..scrapes {
            let body = &bodies[scrape % bodies.len()];
            matched += u64::from(self.scrape(scrape % TARGETS, body.as_bytes()));
            if scrape % VISIT_EVERY == VISIT_EVERY - 1 {
                self.visit();
            }
        }
        matched
    }
}

#[test]
fn a_scrape_like_the_one_before_allocates_nothing() {
    let bodies: Vec<String> = (0..BODIES).map(body).collect();
    let mut shard = Shard::new();
    shard.run(1_100, &bodies);
    shard.visit();
    let keyframes = shard.wal.stats().keyframes;
    let read = shard.samples_read;
    let written = shard.file_bytes;
    let segments = shard.wal.stats().segments_created;

    let before = ALLOCATIONS.get();
    let matched = shard.run(900, &bodies);
    let allocations = ALLOCATIONS.get() - before;

    assert_eq!(
        matched,
        900 * SERIES as u64,
        "every line took the fast path"
    );
    assert!(
        shard.wal.stats().keyframes > keyframes + 50,
        "keyframes too"
    );
    assert!(
        shard.samples_read > read + 800 * SERIES as u64,
        "all was read"
    );
    assert!(shard.file_bytes > written, "all was written");
    assert_eq!(shard.wal.stats().segments_created, segments);
    assert_eq!(allocations, 0);
}

/// Builds a body of 100 series, of which five are replaced in each round. Some series stay for
/// hours, and could keep alive the memory blocks that they share with replaced series.
fn churning_body(round: usize) -> String {
    let line = |n: usize| {
        let life = if n.is_multiple_of(11) { 500 } else { 20 };
        format!(
            "pod_up{{slot=\"{n}\",uid=\"{:08}\"}} {round}\n",
            (round + 7 * n) / life
        )
    };
    (0..100).map(line).collect()
}

#[test]
fn memory_stays_flat_through_a_week_of_churn() {
    let text = "{global: {external_labels: {a: b}}, remote_write: [url: 'http://127.0.0.1:9/']}";
    let config = Config::parse("c.yml".as_ref(), text, &|_| None).expect("a good file");
    let mut deriver = Deriver::new(&config.remote_write[0]);
    let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
    let mut shard = Shard::new();
    let mut compressor = Compressor::new();
    let mut peaks = [0; 7 * 24];
    for minute in 0..60 * peaks.len() {
        shard.now_ms += 59_000;
        shard.scrape(0, churning_body(minute).as_bytes());
        let TailRead::Entry(entry) = shard.wal.tail_after(shard.read_to) else {
            panic!("no record in minute {minute}");
        };
        let scrape = &entry.scrape;
        let target = deriver.target(&scrape.target);
        let all = 0..positions(scrape);
        let template = |block: &_| Template {
            block: deriver.block(block, &target),
            ..Template::default()
        };
        let counts = request.encode(scrape, &target.labels, all, Options::default(), template);
        assert!(
            minute == 0 || counts.samples > 105,
            "series end in each scrape"
        );
        request.finish(&mut compressor);
        shard.visit();
        shard.tables.sweep();
        deriver.sweep();
        peaks[minute / 60] = peaks[minute / 60].max(LIVE_BYTES.get());
    }
    let flat = peaks[1] + peaks[1] / 5;
    assert!(
        peaks.iter().all(|peak| *peak <= flat),
        "bytes by hour: {peaks:?}"
    );
}

#[test]
fn a_closed_reader_of_the_log_keeps_no_memory() {
    let mut shard = Shard::new();
    let storage = Arc::new(MemoryStorage::new());
    shard.scrape(0, body(0).as_bytes());
    for write in shard.wal.take_writes(shard.now_ms) {
        if let Write::Bytes {
            segment,
            offset,
            bytes,
        } = write
        {
            let path = format!("/wal/{segment:020}.wal");
            storage
                .write_at(path.as_ref(), offset.into(), &bytes)
                .unwrap();
        }
    }
    shard.wal.written(shard.wal.end());
    let DiskRead::Segment(readable) = shard.wal.segments().readable_from(shard.read_to) else {
        panic!("nothing is written");
    };
    let mut reader = LogReader::new(storage, "/wal".into());
    let before = LIVE_BYTES.get();
    let read = reader.next(&readable, shard.read_to, &mut |_| true);
    assert!(read.unwrap().is_some());
    reader.close();
    assert_eq!(LIVE_BYTES.get(), before);
}
