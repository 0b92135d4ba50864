//! Runs a named workload a given number of times and prints the samples per run.
//!
//! `cargo xtask instructions` counts the CPU instructions for two different numbers of runs. The
//! input is fixed and nothing depends on time, so the setup cost cancels out in the difference.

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
    Logged, START_MS, Scraper, churned, kube_like, log_without_files, node_like, write_pending,
};
use ringscrape_wal::scrape::Scrape;

const SAMPLES: usize = 1_000;

/// A workload: takes the number of runs and returns the number of samples per run.
type Workload = fn(u32) -> u32;

const WORKLOADS: &[(&str, Workload)] = &[
    ("match_node", |runs| {
        matching(runs, &[node_like(SAMPLES, 1), node_like(SAMPLES, 99)])
    }),
    ("match_kube", |runs| {
        matching(runs, &[kube_like(SAMPLES, 1), kube_like(SAMPLES, 99)])
    }),
    ("match_churn", |runs| {
        let (one, two) = (node_like(SAMPLES, 1), node_like(SAMPLES, 99));
        matching(runs, &[churned(&one, 3), churned(&two, 11)])
    }),
    ("first_scrape", first_scrape),
    ("log_append", log_append),
    ("encode_and_compress", encode_and_compress),
    ("inflate", inflate),
];

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let (name, runs) = match words.as_slice() {
        [] => {
            for (name, _) in WORKLOADS {
                println!("{name}");
            }
            return ExitCode::SUCCESS;
        }
        [name, runs] => (name, runs.parse()),
        _ => return ExitCode::from(2),
    };
    let workload = WORKLOADS.iter().find(|(known, _)| known == name);
    let (Some((_, workload)), Ok(runs)) = (workload, runs) else {
        return ExitCode::from(2);
    };
    println!("{}", workload(runs));
    ExitCode::SUCCESS
}

fn lines(body: &str) -> u32 {
    body.lines().filter(|line| !line.starts_with('#')).count() as u32
}

fn matching(runs: u32, bodies: &[String; 2]) -> u32 {
    let mut scraper = Scraper::default();
    for body in bodies {
        scraper.scrape(body);
    }
    for body in bodies.iter().cycle().take(runs as usize) {
        scraper.scrape(black_box(body));
    }
    lines(&bodies[0])
}

fn first_scrape(runs: u32) -> u32 {
    let body = node_like(SAMPLES, 1);
    for _ in 0..runs {
        Scraper::default().scrape(black_box(&body));
    }
    lines(&body)
}

fn logged() -> (Logged, Arc<Scrape>) {
    let body = node_like(SAMPLES, 1);
    let logged = Logged::new(&body);
    let scrape = logged.scrape(&body, START_MS);
    (logged, scrape)
}

fn log_append(runs: u32) -> u32 {
    let (logged, first) = logged();
    let scrapes: Vec<_> = (0..32).map(|step| logged.later(&first, step)).collect();
    let mut log = log_without_files();
    for (now_ms, scrape) in (0..i64::from(runs)).zip(scrapes.iter().cycle()) {
        log.append(black_box(scrape.clone()), now_ms);
        write_pending(&mut log, now_ms);
    }
    first.values.len() as u32
}

/// Writes zstd requests with the scrapes of four targets, whose series come from the dictionary.
fn encode_and_compress(runs: u32) -> u32 {
    let (logged, first) = logged();
    let scrapes = [0, 1, 2, 3].map(|number| logged.of_a_pod(&first, number));
    let targets = scrapes
        .each_ref()
        .map(|scrape| TargetLabels::new(&scrape.target));
    let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
    let mut compressor = Compressor::new();
    for _ in 0..runs {
        for (scrape, target) in scrapes.iter().zip(&targets) {
            let (range, options) = (0..positions(scrape), Options::default());
            request.encode(black_box(scrape), target, range, options, |_| {
                Template::default()
            });
        }
        black_box(request.finish(&mut compressor));
    }
    scrapes.iter().map(|scrape| positions(scrape)).sum()
}

fn inflate(runs: u32) -> u32 {
    let body = node_like(SAMPLES, 1);
    let mut writer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(6));
    writer
        .write_all(body.as_bytes())
        .expect("BUG: writing to memory failed");
    let gzip = writer.finish().expect("BUG: writing to memory failed");
    let mut plain = vec![0; body.len() + 1];
    let mut gunzip = Gunzip::default();
    for _ in 0..runs {
        gunzip.reset();
        let progress = gunzip.inflate(black_box(&gzip), &mut plain);
        assert_eq!(
            progress.map(|it| it.written),
            Ok(body.len()),
            "BUG: the inflated body has the wrong length"
        );
    }
    lines(&body)
}
