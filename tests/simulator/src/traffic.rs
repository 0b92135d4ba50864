//! Measures the bytes that the nodes of a healthy cluster send to each other, including the reports
//! of their health checks.

use crate::network::NodeId;
use crate::process::name;
use crate::shape::Shape;
use crate::simulation::{Breach, Simulation};
use crate::time::{MILLI, Micros, SECOND};
use ringscrape_cluster::exchange::{Purpose, Stream};
use ringscrape_cluster::fitness::{Checks, JobReport, ReceiverReport, Report};

/// The measurement begins when the joins have been forgotten, and spans whole periods of all
/// timers.
const FROM: Micros = 50 * SECOND;
const UNTIL: Micros = 110 * SECOND;
/// The tag and the length that precede the JSON of a request or a reply.
const HEAD: [u8; 5] = [0; 5];

/// The bytes that one node sends in a second, without the headers of IP, UDP and TCP.
#[derive(Debug, Clone, Copy)]
pub struct Traffic {
    /// The failure detector's datagrams, and table exchanges.
    pub membership: f64,
    /// The requests and replies of health checks.
    pub reports: f64,
}

/// Measures a cluster of this many nodes, each of which reports on `jobs` jobs.
///
/// # Errors
/// The cluster broke one of its guarantees.
pub fn steady_traffic(nodes: usize, jobs: u64) -> Result<Traffic, Box<Breach>> {
    let mut simulation = Simulation::new(Shape {
        after: UNTIL,
        ..Shape::small(1, nodes)
    });
    let mut checks = Vec::from_iter((0..nodes).map(|_| Checks::<()>::new(false, 0)));
    let measured = healthy(jobs);
    let mut before = 0;
    let mut report_bytes = 0;
    let sent = |simulation: &Simulation| {
        simulation.measurements.datagram_bytes + simulation.measurements.stream_bytes
    };
    for at in (0..UNTIL).step_by(100 * MILLI as usize) {
        if at == FROM {
            before = sent(&simulation);
            report_bytes = 0;
        }
        simulation.run_until(at)?;
        for (id, checks) in checks.iter_mut().enumerate() {
            if checks.due_ms().is_some_and(|due_ms| due_ms <= at / MILLI) {
                checks.is_active(true);
                let own = checks.report(measured.clone());
                let asked = checks.begin(&own, at / MILLI);
                for _ in 0..asked.count {
                    let peer =
                        (id + 1 + simulation.random.below(nodes as u64 - 1) as usize) % nodes;
                    report_bytes += simulation.ask_for_report(id, peer, &own);
                }
                checks.conclude(
                    asked,
                    &own,
                    &vec![Some(&own); asked.count],
                    false,
                    at / MILLI,
                );
            }
        }
    }
    simulation.run_until(UNTIL)?;
    let rate = |bytes: u64| bytes as f64 / nodes as f64 / ((UNTIL - FROM) / SECOND) as f64;
    Ok(Traffic {
        membership: rate(sent(&simulation) - before),
        reports: rate(report_bytes as u64),
    })
}

/// The report of a healthy node with two receivers. Its numbers are as long as real ones.
fn healthy(jobs: u64) -> Report {
    let receiver = ReceiverReport {
        hash: u64::MAX,
        failing_ms: None,
        worked_ms_ago: Some(1_000),
    };
    let job = JobReport {
        hash: u64::MAX,
        has_answered: true,
        discovered: 10_000,
        digest: u64::MAX,
        ..JobReport::default()
    };
    Report {
        receivers: ["production", "long-term"]
            .map(|name| (name.to_owned(), receiver))
            .into(),
        targets_up: 10_000,
        jobs: (0..jobs).map(|id| (crate::random::mix(id), job)).collect(),
        ..Report::default()
    }
}

impl Simulation {
    fn run_until(&mut self, until: Micros) -> Result<(), Box<Breach>> {
        while let Some((at, happening)) = self.queue.take_until(until) {
            self.now = at;
            self.handle(happening);
            if let Some(breach) = self.breach.take() {
                return Err(Box::new(breach));
            }
        }
        Ok(())
    }

    /// Runs the four frames in which `peer` sends a report that equals `own`. Returns their bytes.
    fn ask_for_report(&mut self, id: NodeId, peer: NodeId, own: &Report) -> usize {
        let encode = |json: serde_json::Value| [&HEAD, json.to_string().as_bytes()].concat();
        let request = encode(serde_json::json!({"Report": {"digests": own.digests()}}));
        let reply = encode(serde_json::json!(
            own.clone().without_jobs_like(&own.digests())
        ));
        let request = Purpose::Question(name(peer).into(), request);
        let frames = || {
            let mut responding = Stream::answering();
            let (mut asking, hello) = self.drive(id, |node, now, _| node.ask(request, now))?;
            let welcome = self
                .drive(peer, |node, now, out| {
                    node.take(&mut responding, &hello, now, out)
                })?
                .send?;
            let request = self
                .drive(id, |node, now, out| {
                    node.take(&mut asking, &welcome, now, out)
                })?
                .send?;
            let reply = self.drive(peer, |node, now, out| {
                node.take(&mut responding, &request, now, out);
                node.verdict(&mut responding, Ok(Some(reply)), now)
            })?;
            Some([hello, welcome, request, reply])
        };
        let frames = frames().expect("BUG: a healthy node does not respond");
        frames.iter().map(Vec::len).sum()
    }
}
