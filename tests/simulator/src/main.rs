//! The simulator's command line: runs one simulation, and prints its progress and results.

#![forbid(unsafe_code)]

mod seeds;

use clap::{Parser, Subcommand, ValueEnum};
use ringscrape_simulator::time::{MILLI, SECOND, text};
use ringscrape_simulator::{Links, Round, Shape, Simulation, steady_traffic};
use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The system's allocator would take a fifth of a long drill's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXAMPLES: &str = "\
Examples:
  50 nodes, joins, leaves, crashes, restarts, costs:    --nodes 50 --rounds 8 --costs
  50 nodes, 3,000 random faults:      --nodes 50 --rounds 0 --faults 3000 --agree-within-s 180
  1,000 nodes and 1,000,000 targets that join one after another, then report their costs:
      --nodes 1000 --spares 0 --targets 1000000 --rounds 0 --start-gap-ms 25 --costs
The last one needs 7 GiB and some ten minutes of one core.";

/// Runs a simulated cluster and prints its measurements. The same flags give the same run.
#[derive(Debug, Parser)]
#[command(version, after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
struct Flags {
    #[command(subcommand)]
    command: Option<Command>,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of nodes that start at the beginning.
    #[arg(long, default_value_t = 50)]
    nodes: usize,
    /// The number of extra nodes that may join later.
    #[arg(long, default_value_t = 3)]
    spares: usize,
    /// The number of targets.
    #[arg(long, default_value_t = 100_000)]
    targets: usize,
    /// The number of targets whose every scrape is checked.
    #[arg(long, default_value_t = 2_000)]
    followed: usize,
    /// Simulated minutes to keep running after the last round.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// The number of rounds that cycle through planned changes, a crash, a restart and a pause.
    #[arg(long, default_value_t = 4)]
    rounds: u32,
    /// The number of initial rounds with one join or leave each, which measure how many targets
    /// move.
    #[arg(long, default_value_t = 0)]
    moves: u32,
    /// The number of rounds with one crash each, run after the --moves rounds.
    #[arg(long, default_value_t = 0)]
    crashes: u32,
    /// The number of random faults to inject at the end, in rounds of 20.
    #[arg(long, default_value_t = 0)]
    faults: u32,
    /// Make all nodes report their targets' costs, after the --moves rounds and at the end, and
    /// check that the load by samples is even.
    #[arg(long)]
    costs: bool,
    /// The quality of the network, apart from injected faults.
    #[arg(long, value_enum, default_value_t = Quality::Local)]
    network: Quality,
    /// The largest offset of a node's clock, in ms.
    #[arg(long, default_value_t = 100)]
    skew_ms: u64,
    /// The delay between the starts of the initial nodes, in ms; 0 starts all at once.
    #[arg(long, default_value_t = 0)]
    start_gap_ms: u64,
    /// The time that it takes to detect a dead node, in ms.
    #[arg(long, default_value_t = 2_000)]
    detection_ms: u64,
    /// Seconds within which all nodes must agree again after a round.
    #[arg(long, default_value_t = 120)]
    agree_within_s: u64,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs five nodes with discovery, logs and senders under overlapping faults, for many seeds.
    Drill(seeds::Seeds),
    /// Measures the bytes per node and second between 100 healthy nodes with 2,048 jobs.
    Traffic,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Quality {
    /// A fast, lossless local network.
    Local,
    /// A slow network with lost and duplicated packets and failing exchanges.
    Poor,
}

/// The number of faults in one round of random faults.
const FAULTS: u32 = 20;

fn main() -> ExitCode {
    let flags = Flags::parse();
    match &flags.command {
        Some(Command::Drill(seeds)) => return seeds.run(),
        Some(Command::Traffic) => return print_traffic(),
        None => {}
    }
    let simulation = Simulation::new(shape(&flags));
    let mut shown = Instant::now();
    let result = simulation.run(|at, measurements| {
        if shown.elapsed() > Duration::from_secs(2) {
            shown = Instant::now();
            eprintln!(
                "{} rounds {} slots {} events {}",
                text(at),
                measurements.rounds,
                measurements.slots(),
                measurements.events
            );
        }
    });
    match result {
        Ok(measurements) => {
            let written = write!(std::io::stdout().lock(), "{measurements}");
            if written.is_ok() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(breach) => {
            let arguments: Vec<String> = std::env::args().skip(1).collect();
            eprintln!(
                "{breach}to replay: cargo run --release -p ringscrape-simulator -- {}",
                arguments.join(" ")
            );
            ExitCode::FAILURE
        }
    }
}

fn print_traffic() -> ExitCode {
    let written = match steady_traffic(100, 2_048) {
        Ok(traffic) => writeln!(std::io::stdout().lock(), "{traffic:.0?}").is_ok(),
        Err(breach) => {
            eprintln!("{breach}");
            false
        }
    };
    ExitCode::from(u8::from(!written))
}

fn shape(flags: &Flags) -> Shape {
    let kinds = [
        Round::Planned { changes: 4 },
        Round::Crash { nodes: 1 },
        Round::QuickRestart,
        Round::Standstill { for_ms: 30_000 },
    ];
    let mut rounds = vec![Round::Move; flags.moves as usize];
    if flags.costs {
        rounds.push(Round::Costs);
    }
    rounds.resize(rounds.len() + flags.crashes as usize, kinds[1]);
    rounds.extend(kinds.into_iter().cycle().take(flags.rounds as usize));
    let mut left = flags.faults;
    while left > 0 {
        let faults = left.min(FAULTS);
        rounds.push(Round::Chaos { faults });
        left -= faults;
    }
    if flags.costs {
        rounds.push(Round::Costs);
    }
    Shape {
        skew_max: 1.10,
        seed: flags.seed,
        nodes: flags.nodes,
        spares: flags.spares,
        targets: flags.targets,
        followed: flags.followed,
        links: match flags.network {
            Quality::Local => Links::local(),
            Quality::Poor => Links::poor(),
        },
        skew_ms: flags.skew_ms,
        drift_ppm: 50,
        detection_ms: flags.detection_ms,
        start_gap: flags.start_gap_ms * MILLI,
        rounds,
        after: flags.minutes * 60 * SECOND,
        agree_within: flags.agree_within_s * SECOND,
    }
}
