//! Benchmarks Kubernetes discovery with typical jobs in ringscrape and the Prometheus agent: at
//! startup, and while 1 % of the pods are replaced each minute.
//!
//!     cargo run --release -p ringscrape-tests --example kubernetes -- PODS [CHURN_S [PATIENCE_S]]
//!
//! `RINGSCRAPE_BIN` and `RINGSCRAPE_TEST_PROMETHEUS` name the binaries. All stats are for the
//! whole process. Discovered targets have a one-day interval, so the CPU time is spent on
//! discovery; 20 static targets are scraped every second to reveal missed scrapes. In the first row
//! a final relabel rule drops all targets, which isolates the memory used by discovery.

mod cluster;

use std::io::{self, Write};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster::Cluster;
use ringscrape_tests::engine::{Engine, Running, ringscrape};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::kubernetes::{ApiServer, Prometheus, usual_jobs};

const SCRAPED: usize = 20;
/// A run is aborted above this resident size, before the machine runs out of memory.
const MEGABYTES_MAX: f64 = 12_000.0;

fn main() -> io::Result<()> {
    let argument = |n, default| {
        std::env::args()
            .nth(n)
            .map_or(Ok(default), |text| text.parse::<u32>())
            .map_err(io::Error::other)
    };
    let pods = argument(1, 150_000)?;
    let churn = Duration::from_secs(argument(2, 20)?.into());
    let mut out = io::stdout();
    writeln!(out, "{pods} pods, {}\n", ringscrape().display())?;
    let api = ApiServer::start(&[]);
    let exporter = Exporter::start(|_| Page::text("m 1\n"));
    let mut cluster = Cluster::create(pods as usize, &mut api.state());
    let (discovered, kept) = cluster.targets();
    let group = |n| {
        format!(
            "{{targets: ['{}'], labels: {{i: '{n}'}}}}",
            exporter.address()
        )
    };
    let groups = (0..SCRAPED).map(group).collect::<Vec<_>>().join(", ");
    let jobs = usual_jobs(&format!("api_server: '{}'", api.url()), &api.url())
        + &format!("- job_name: often\n  scrape_interval: 1s\n  static_configs: [{groups}]\n");
    let dropping = jobs.replace("\n- job_name", "\n  - action: drop\n- job_name");
    writeln!(
        out,
        "| agent | targets | first after s | all after s | CPU s until then | churn, % of a core \
         | resident MB | peak MB | longest `/-/ready` ms | slots missed |\n|---|{}",
        "---:|".repeat(9)
    )?;
    for (engine, jobs, targets, limit_s) in [
        (Engine::Ringscrape, &dropping, 0, 40),
        (Engine::Ringscrape, &jobs, kept, 40),
        (Engine::Agent, &jobs, kept, 130),
    ] {
        let config = format!("global: {{scrape_interval: 1d}}\nscrape_configs:\n{jobs}");
        let running = match (engine, Prometheus::find()) {
            (Engine::Ringscrape, _) => Running::start_temp(engine, &config, &[]),
            (Engine::Agent, Some(prometheus)) => prometheus.start(&config),
            (Engine::Agent, None) => {
                return writeln!(out, "\nRINGSCRAPE_TEST_PROMETHEUS is not set.");
            }
        };
        let limit_s = argument(3, limit_s)?.into();
        let mut trial = Trial {
            running,
            began: Instant::now(),
            longest_wait: Duration::ZERO,
        };
        trial.running.wait_ready();
        let [first, all] = match targets {
            0 => trial.wait_for(DROPPED, 0, discovered, limit_s),
            _ => trial.wait_for(ACTIVE, SCRAPED, targets, limit_s),
        };
        let cpu = trial.running.process.cpu_seconds();
        let percent = all.map(|_| {
            trial.churn(churn, f64::from(pods) / 6000.0, &mut || {
                cluster.replace_pod(&mut api.state())
            })
        });
        let [first, all, percent] = [first, all, percent]
            .map(|result| result.map_or("given up".to_owned(), |value| format!("{value:.1}")));
        let [resident, peak] =
            ["VmRSS:", "VmHWM:"].map(|name| trial.running.process.megabytes(name));
        let missed = match engine {
            Engine::Ringscrape => trial
                .running
                .metric("ringscrape_slots_missed_total", &[])
                .to_string(),
            Engine::Agent => "not counted".to_owned(),
        };
        writeln!(
            out,
            "| {} | {targets} | {first} | {all} | {cpu:.1} | {percent} | {resident:.0} | {peak:.0} \
             | {} | {missed} |",
            engine.name(),
            trial.longest_wait.as_millis()
        )?;
    }
    Ok(())
}

const ACTIVE: &str = "prometheus_target_scrape_pool_targets";
const DROPPED: &str = "ringscrape_scrape_pool_dropped_targets";

struct Trial {
    running: Running,
    began: Instant,
    longest_wait: Duration,
}

impl Trial {
    /// Sleeps 100 ms, then times a request to `/-/ready`. Returns false if the process uses too
    /// much memory.
    fn tick(&mut self) -> bool {
        sleep(Duration::from_millis(100));
        let asked = Instant::now();
        let _ = self.running.get("/-/ready");
        self.longest_wait = self.longest_wait.max(asked.elapsed());
        self.running.process.megabytes("VmRSS:") < MEGABYTES_MAX
    }

    /// Returns the seconds until `metric` exceeds `base`, and until it reaches `base + count`.
    fn wait_for(
        &mut self,
        metric: &str,
        base: usize,
        count: usize,
        limit_s: u64,
    ) -> [Option<f64>; 2] {
        let mut first = None;
        while self.began.elapsed().as_secs() < limit_s && self.tick() {
            let found = self.running.metric(metric, &[]) as usize;
            let now = Some(self.began.elapsed().as_secs_f64());
            first = first.or(now.filter(|_| found > base));
            if found >= base + count {
                return [first, now];
            }
        }
        [first, None]
    }

    /// Calls `replace` at the given rate, and returns the CPU usage in percent of a core. The first
    /// 5 s are a warm-up: startup work is still finishing and the first updates are delayed.
    fn churn(&mut self, time: Duration, per_second: f64, replace: &mut dyn FnMut()) -> f64 {
        let [_, percent] = [Duration::from_secs(5), time].map(|time| {
            let began = Instant::now();
            let cpu = self.running.process.cpu_seconds();
            let mut replaced = 0.0;
            while began.elapsed() < time && self.tick() {
                while replaced < began.elapsed().as_secs_f64() * per_second {
                    replace();
                    replaced += 1.0;
                }
            }
            100.0 * (self.running.process.cpu_seconds() - cpu) / began.elapsed().as_secs_f64()
        });
        percent
    }
}
