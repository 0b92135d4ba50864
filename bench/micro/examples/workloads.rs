//! Runs a named workload and prints the number of samples whose instructions are to be counted.
//!
//! `cargo xtask instructions` counts those in `counted`. Setup and warm-up stay outside of it,
//! because their cost varies with the random seeds of hash tables.

#![allow(clippy::print_stdout)]

use std::hint::black_box;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use ringscrape_engine::fetch::inflate::Gunzip;
use ringscrape_engine::remote_write::construct::Template;
use ringscrape_engine::remote_write::encode::{Options, TargetLabels, positions};
use ringscrape_engine::remote_write::request::{Compression, Compressor, Form, OpenRequest};
use ringscrape_micro::{
    Logged, START_MS, Scraper, churned, kube_like, node_like, wal_without_files, write_pending,
};
use ringscrape_wal::scrape::Scrape;

const SAMPLES: usize = 1_000;
const WARM_UP_RUNS: usize = 10;
const COUNTED_RUNS: usize = 30;

/// A workload: calls `repeat` and returns the number of samples per run.
type Workload = fn() -> u32;

const WORKLOADS: &[(&str, Workload)] = &[
    ("match_node", || {
        matching(&[node_like(SAMPLES, 1), node_like(SAMPLES, 99)])
    }),
    ("match_kube", || {
        matching(&[kube_like(SAMPLES, 1), kube_like(SAMPLES, 99)])
    }),
    ("match_churn", || {
        let one = node_like(SAMPLES, 1);
        let two = node_like(SAMPLES, 99);
        matching(&[churned(&one, 3), churned(&two, 11)])
    }),
    ("match_timestamps", match_timestamps),
    ("first_scrape", first_scrape),
    ("log_append", log_append),
    ("encode_and_compress", encode_and_compress),
    ("inflate", inflate),
];

fn main() -> ExitCode {
    let Some(name) = std::env::args().nth(1) else {
        for (name, _) in WORKLOADS {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    };
    let Some((_, workload)) = WORKLOADS.iter().find(|(known, _)| *known == name) else {
        return ExitCode::from(2);
    };
    println!("{}", workload() as usize * COUNTED_RUNS);
    ExitCode::SUCCESS
}

/// Calls `run` with the number of each run.
fn repeat(mut run: impl FnMut(usize)) {
    (0..WARM_UP_RUNS).for_each(&mut run);
    counted(black_box(&mut run));
}

#[inline(never)]
fn counted(run: &mut dyn FnMut(usize)) {
    for number in WARM_UP_RUNS..WARM_UP_RUNS + COUNTED_RUNS {
        run(number);
    }
    // After a tail call, the last run would be outside of this function.
    black_box(run);
}

fn lines(body: &str) -> u32 {
    body.lines().filter(|line| !line.starts_with('#')).count() as u32
}

fn matching(bodies: &[String; 2]) -> u32 {
    let mut scraper = Scraper::default();
    for body in bodies {
        scraper.scrape(body);
    }
    repeat(|run| {
        scraper.scrape(black_box(&bodies[run % bodies.len()]));
    });
    lines(&bodies[0])
}

/// Every sample has a timestamp of its own, as cAdvisor's have.
fn match_timestamps() -> u32 {
    let body = kube_like(SAMPLES, 1);
    let at = |time_ms: i64| {
        String::from_iter(body.lines().map(|line| match line.starts_with('#') {
            true => format!("{line}\n"),
            false => format!("{line} {time_ms}\n"),
        }))
    };
    let bodies = Vec::from_iter((START_MS..).take(WARM_UP_RUNS + COUNTED_RUNS).map(at));
    let mut scraper = Scraper::default();
    repeat(|run| {
        scraper.scrape(black_box(&bodies[run]));
    });
    lines(&body)
}

fn first_scrape() -> u32 {
    let body = node_like(SAMPLES, 1);
    repeat(|_| {
        Scraper::default().scrape(black_box(&body));
    });
    lines(&body)
}

fn logged() -> (Logged, Arc<Scrape>) {
    let body = node_like(SAMPLES, 1);
    let logged = Logged::new(&body);
    let scrape = logged.scrape(&body, START_MS);
    (logged, scrape)
}

fn log_append() -> u32 {
    let (logged, first) = logged();
    let scrapes: Vec<_> = (0..32).map(|step| logged.later(&first, step)).collect();
    let mut wal = wal_without_files();
    repeat(|run| {
        let now_ms = run as i64;
        let scrape = &scrapes[run % scrapes.len()];
        wal.append(black_box(scrape.clone()), now_ms);
        write_pending(&mut wal, now_ms);
    });
    first.values.len() as u32
}

/// Writes zstd requests with the scrapes of four targets, whose series come from the dictionary.
fn encode_and_compress() -> u32 {
    let (logged, first) = logged();
    let scrapes = [0, 1, 2, 3].map(|number| logged.of_a_pod(&first, number));
    let targets = scrapes
        .each_ref()
        .map(|scrape| TargetLabels::new(&scrape.target));
    let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
    let mut compressor = Compressor::new();
    repeat(|_| {
        for (scrape, target) in scrapes.iter().zip(&targets) {
            let range = 0..positions(scrape);
            let options = Options::default();
            request.encode(black_box(scrape), target, range, options, |_| {
                Template::default()
            });
        }
        black_box(request.finish(&mut compressor));
    });
    scrapes.iter().map(|scrape| positions(scrape)).sum()
}

fn inflate() -> u32 {
    let body = node_like(SAMPLES, 1);
    let mut writer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(6));
    writer
        .write_all(body.as_bytes())
        .expect("BUG: writing to memory failed");
    let gzip = writer.finish().expect("BUG: writing to memory failed");
    let mut plain = vec![0; body.len() + 1];
    let mut gunzip = Gunzip::default();
    repeat(|_| {
        gunzip.reset();
        let progress = gunzip.inflate(black_box(&gzip), &mut plain);
        assert_eq!(
            progress.map(|progress| progress.written),
            Ok(body.len()),
            "BUG: the inflated body has the wrong length"
        );
    });
    lines(&body)
}
