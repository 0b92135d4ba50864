//! Compares a node's health report with those of its peers, and finds the faults that are specific
//! to this node.
//!
//! A fault counts only if at least half of the nodes do not have it and are scraping. So no target
//! moves when all nodes have the same problem, and at most half of the nodes give up their targets.

use super::report::{JobReport, ReceiverReport, Report};
use std::collections::BTreeSet;

/// After requests to a receiver have failed for this long, they may be sent through a peer instead.
const RELAY_AFTER_MS: u64 = 4_000;
/// A node is suspected only if at least this many of its targets are down; fewer may be
/// coincidence.
const TARGETS_DOWN_MIN: u64 = 10;
/// Replaces `TARGETS_DOWN_MIN` for a node that has no target up.
const ALL_TARGETS_DOWN_MIN: u64 = 4;

/// A way in which a node is worse off than its peers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The node cannot send to the endpoint with this identity.
    Receiver(String),
    /// The node cannot write its WAL.
    Wal,
    /// Most of the node's targets do not respond.
    Targets,
    /// The node keeps crashing.
    CrashLoop,
    /// The node's discovery results are wrong for the job with this id.
    Discovery(u64, Symptom),
}

/// How a node's discovery differs from that of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// The node's discovery has never responded.
    NoResponse,
    /// The node's discovery finds fewer than half as many targets as its peers' does.
    TooFewTargets,
    /// The node's discovery reports an error, and its targets differ from its peers'.
    Failing,
    /// The targets differ from those that the peers agree on.
    Differs,
}

impl Fault {
    /// The values of the `cause` metric label, which says why a node has given up targets.
    pub const CAUSES: [&str; 5] = ["receiver", "log", "targets", "crash_loop", "discovery"];

    pub fn cause(&self) -> &'static str {
        match self {
            Self::Receiver(_) => "receiver",
            Self::Wal => "log",
            Self::Targets => "targets",
            Self::CrashLoop => "crash_loop",
            Self::Discovery(..) => "discovery",
        }
    }
}

/// Whether the node has a symptom that makes it worth asking all peers.
pub(super) fn is_suspicious(own: &Report) -> bool {
    let is_failing = |report: &ReceiverReport| report.failing_ms.is_some();
    own.receivers.values().any(is_failing)
        || own.is_log_failing
        || own.is_crash_looping
        || are_most_targets_down(own)
        || own
            .jobs
            .values()
            .any(|job| !job.has_answered || job.is_failing)
}

/// The faults of the node whose health report is `own`. A peer that did not report is `None`.
/// `known` are the faults for which the node has given up targets.
pub(super) fn faults(own: &Report, peers: &[Option<&Report>], known: &[Fault]) -> BTreeSet<Fault> {
    // Leave out peers that are starting, drained or leaving: they do not scrape, so they are no
    // basis for comparison.
    let counts =
        |peer: &&Option<&Report>| peer.is_none_or(|report| report.is_scraping || report.is_unfit);
    let nodes = peers.iter().filter(counts).count() + 1;
    let scraping = || peers.iter().flatten().filter(|peer| peer.is_scraping);
    let are_half = |is_well: &dyn Fn(&Report) -> bool| {
        2 * scraping().filter(|peer| is_well(peer)).count() >= nodes
    };
    let mut faults = BTreeSet::new();
    // A known fault lasts while this node has its symptom, even if the peers now have the symptom
    // too. Moving the targets back would not help if all nodes are equally affected.
    for (identity, receiver) in &own.receivers {
        let fault = Fault::Receiver(identity.clone());
        let lasts = receiver.failing_ms.is_some() && known.contains(&fault);
        if are_half(&|peer| lasts || can_relay(own, peer, identity)) {
            faults.insert(fault);
        }
    }
    let lasts = known.contains(&Fault::Wal);
    if own.is_log_failing && are_half(&|peer| lasts || !peer.is_log_failing) {
        faults.insert(Fault::Wal);
    }
    let are_most_up = |peer: &Report| peer.targets_up > peer.targets_down.saturating_mul(4);
    if are_most_targets_down(own) && are_half(&are_most_up) {
        faults.insert(Fault::Targets);
    }
    if own.is_crash_looping && are_half(&|peer| !peer.is_crash_looping) {
        faults.insert(Fault::CrashLoop);
    }
    // The faults found so far make this node give up all jobs. That is allowed only if, for each
    // job, half of the nodes still scrape it.
    let keeps = |peer: &Report, id| peer.jobs.get(id).is_none_or(|job| !job.is_given_up);
    if !faults.is_empty() && !own.jobs.keys().all(|id| are_half(&|peer| keeps(peer, id))) {
        faults.clear();
    }
    for (id, job) in &own.jobs {
        let of_peer = |peer: &Report| {
            let theirs = *peer.jobs.get(id)?;
            let is_well = theirs.has_answered && !theirs.is_failing && !theirs.is_given_up;
            (is_well && theirs.hash == job.hash).then_some(theirs)
        };
        let well = Vec::from_iter(scraping().filter_map(|peer| of_peer(peer)));
        let unfit = peers.iter().flatten().filter(|peer| peer.is_unfit);
        let unfit = Vec::from_iter(unfit.filter_map(|peer| of_peer(peer)));
        let found = symptom(job, &well, &unfit, nodes);
        faults.extend(found.map(|symptom| Fault::Discovery(*id, symptom)));
    }
    faults
}

/// Which of this node's jobs the peers could take over. A node keeps the targets that no peer would
/// scrape, since an unhealthy owner is better than none.
pub(super) struct PeerCoverage {
    /// This node's jobs that some scraping peer has.
    jobs: BTreeSet<u64>,
    /// Whether the scraping peers have all of this node's jobs between them.
    is_complete: bool,
}

impl PeerCoverage {
    pub(super) fn of(own: &Report, peers: &[Option<&Report>]) -> Self {
        let scraping = || peers.iter().flatten().filter(|peer| peer.is_scraping);
        let has = |peer: &Report, id| peer.jobs.get(id).is_some_and(|job| !job.is_given_up);
        let covered = own
            .jobs
            .keys()
            .filter(|id| scraping().any(|peer| has(peer, *id)));
        let jobs = BTreeSet::from_iter(covered.copied());
        let is_complete = jobs.len() == own.jobs.len() && scraping().next().is_some();
        Self { jobs, is_complete }
    }

    /// Whether peers would take over the targets that this node gives up because of this fault.
    pub(super) fn allows(&self, fault: &Fault) -> bool {
        match fault {
            Fault::Discovery(id, _) => self.jobs.contains(id),
            _ => self.is_complete,
        }
    }
}

/// Whether the receiver has responded to `peer` after it stopped responding to this node.
pub fn can_relay(own: &Report, peer: &Report, identity: &str) -> bool {
    let (Some(own), Some(peer)) = (own.receivers.get(identity), peer.receivers.get(identity))
    else {
        return false;
    };
    let (Some(failing_ms), Some(worked_ms_ago)) = (own.failing_ms, peer.worked_ms_ago) else {
        return false;
    };
    let has_worked_since = worked_ms_ago.saturating_add(RELAY_AFTER_MS / 2) < failing_ms;
    let is_working = peer.hash == own.hash && peer.failing_ms.is_none();
    failing_ms >= RELAY_AFTER_MS && is_working && has_worked_since
}

/// Chooses a peer that reaches a receiver which this node does not, to relay this node's requests.
/// The `present` relay is kept while it reaches the receiver.
pub fn choose_relay<'a, N: PartialEq>(
    own: &Report,
    peers: &'a [(N, Option<Report>)],
    identity: &str,
    present: Option<&N>,
) -> Option<&'a N> {
    let is_able = |peer: &Report| can_relay(own, peer, identity);
    let able = peers
        .iter()
        .filter(|(_, report)| report.as_ref().is_some_and(is_able));
    able.map(|(name, _)| name)
        .min_by_key(|name| Some(*name) != present)
}

/// Whether at least half of the nodes that know a job discover more than twice as many of its
/// targets as this node. Unlike for a fault, nodes that do not scrape count too: they know the
/// targets.
pub(super) fn is_shrink_contradicted(own: &Report, peers: &[Option<&Report>], id: u64) -> bool {
    let Some(job) = own.jobs.get(&id) else {
        return false;
    };
    let all = peers.iter().flatten().filter_map(|peer| peer.jobs.get(&id));
    let known =
        all.filter(|report| report.hash == job.hash && report.has_answered && !report.is_failing);
    let objecting = known
        .clone()
        .filter(|report| report.discovered > 2 * job.discovered);
    2 * objecting.count() > known.count()
}

pub(super) fn are_most_targets_down(own: &Report) -> bool {
    are_most_down(own.targets_up, own.targets_down)
}

pub(super) fn are_most_down(up: u64, down: u64) -> bool {
    let least = match up {
        0 => ALL_TARGETS_DOWN_MIN,
        _ => TARGETS_DOWN_MIN,
    };
    down >= least && down >= 4 * up
}

/// How this node's discovery result for a job (`own`) differs from its peers', if it does. `well`
/// has the results of the scraping peers whose discovery works, and `unfit` the results of peers
/// that have given up their targets for another reason.
fn symptom(
    own: &JobReport,
    well: &[JobReport],
    unfit: &[JobReport],
    nodes: usize,
) -> Option<Symptom> {
    let are_half = |holds: &dyn Fn(&JobReport) -> bool| {
        2 * well.iter().filter(|peer| holds(peer)).count() >= nodes
    };
    // If only two nodes differ, neither can tell which is right. So a set of targets counts as
    // correct only if a majority of the nodes has it.
    let is_agreed = |digest| {
        let agreeing = well
            .iter()
            .chain(unfit)
            .filter(|peer| peer.digest == digest);
        2 * agreeing.count() > nodes && are_half(&|peer| peer.digest == digest)
    };
    if !own.has_answered {
        are_half(&|_| true).then_some(Symptom::NoResponse)
    } else if are_half(&|peer| peer.discovered > 2 * own.discovered) {
        Some(Symptom::TooFewTargets)
    } else if own.is_failing && are_half(&|peer| peer.digest != own.digest) {
        Some(Symptom::Failing)
    } else {
        let mut others = well.iter().filter(|peer| peer.digest != own.digest);
        others
            .any(|peer| is_agreed(peer.digest))
            .then_some(Symptom::Differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Harm = fn(&mut Report);

    fn report(harm: Harm) -> Report {
        let receiver = ReceiverReport {
            worked_ms_ago: Some(500),
            ..ReceiverReport::default()
        };
        let job = JobReport {
            has_answered: true,
            discovered: 60,
            ..JobReport::default()
        };
        let mut report = Report {
            is_scraping: true,
            receivers: [("main".to_owned(), receiver)].into(),
            targets_up: 20,
            jobs: [(7, job)].into(),
            ..Report::default()
        };
        harm(&mut report);
        report
    }

    fn job(report: &mut Report) -> &mut JobReport {
        report.jobs.get_mut(&7).unwrap()
    }

    fn harms() -> [(Harm, Fault); 8] {
        let discovery = |symptom| Fault::Discovery(7, symptom);
        [
            (
                |report| report.receivers.get_mut("main").unwrap().failing_ms = Some(6_000),
                Fault::Receiver("main".into()),
            ),
            (|report| report.is_log_failing = true, Fault::Wal),
            (
                |report| {
                    report.targets_up = 1;
                    report.targets_down = 19;
                },
                Fault::Targets,
            ),
            (|report| report.is_crash_looping = true, Fault::CrashLoop),
            (
                |report| job(report).has_answered = false,
                discovery(Symptom::NoResponse),
            ),
            (
                |report| job(report).discovered = 0,
                discovery(Symptom::TooFewTargets),
            ),
            (
                |report| {
                    job(report).is_failing = true;
                    job(report).digest = 1;
                },
                discovery(Symptom::Failing),
            ),
            (|report| job(report).digest = 1, discovery(Symptom::Differs)),
        ]
    }

    #[test]
    fn a_fault_counts_only_while_most_nodes_do_not_have_it() {
        for (harm, fault) in harms() {
            let sick = report(harm);
            let well = report(|_| ());
            for others_sick in 0..=4 {
                let peer = |n| Some(if n < others_sick { &sick } else { &well });
                let peers = Vec::from_iter((0..4).map(peer));
                let expected = BTreeSet::from_iter((others_sick < 2).then(|| fault.clone()));
                assert_eq!(faults(&sick, &peers, &[]), expected, "{others_sick} more");
            }
            assert_eq!(faults(&well, &[Some(&sick), Some(&well)], &[]), [].into());
        }
    }

    #[test]
    fn a_small_share_counts_only_if_all_of_it_is_down() {
        for (up, down, expected) in [(0, 3, false), (0, 4, true), (1, 9, false), (2, 10, true)] {
            let mut own = report(|_| ());
            own.targets_up = up;
            own.targets_down = down;
            assert_eq!(are_most_targets_down(&own), expected, "{up} {down}");
        }
    }

    #[test]
    fn nothing_moves_to_peers_that_are_silent_or_do_not_scrape() {
        let drained = report(|report| report.is_scraping = false);
        let unfit = report(|report| {
            report.is_scraping = false;
            report.is_unfit = true;
        });
        let well = report(|_| ());
        for (harm, _) in harms() {
            let sick = report(harm);
            for peers in [
                &[][..],
                &[Some(&drained)],
                &[None, None, Some(&well)],
                &[Some(&unfit), Some(&well)],
            ] {
                assert_eq!(faults(&sick, peers, &[]), [].into(), "{sick:?} {peers:?}");
            }
        }
    }

    #[test]
    fn half_of_the_nodes_keep_each_job() {
        let well = report(|_| ());
        let missing = report(|report| job(report).is_given_up = true);
        for (harm, fault) in harms() {
            let found = |last| {
                faults(
                    &report(harm),
                    &[&well, &well, &missing, last].map(Some),
                    &[],
                )
            };
            assert_eq!((found(&well), found(&missing)), ([fault].into(), [].into()));
        }
    }

    #[test]
    fn a_known_fault_lasts_when_the_peers_get_it_too() {
        for (harm, fault) in &harms()[..2] {
            let sick = report(*harm);
            let known = [fault.clone()];
            let peers = [Some(&sick); 4];
            assert_eq!(faults(&sick, &peers, &known), known.clone().into());
            assert_eq!(faults(&report(|_| ()), &peers, &known), [].into());
            assert_eq!(faults(&sick, &[Some(&sick), None, None], &known), [].into());
        }
    }

    #[test]
    fn nothing_is_given_up_that_no_peer_would_scrape() {
        let well = report(|_| ());
        let missing = report(|report| job(report).is_given_up = true);
        let leaving = report(|report| report.is_scraping = false);
        for (_, fault) in harms() {
            let allows = |peers: &[Option<&Report>]| PeerCoverage::of(&well, peers).allows(&fault);
            assert!(allows(&[Some(&missing), Some(&well)]));
            assert!(!allows(&[Some(&missing), Some(&leaving), None]));
        }
    }

    #[test]
    fn an_unfit_peer_contradicts_an_empty_discovery_too() {
        let empty = report(|report| job(report).discovered = 0);
        let unfit = report(|report| {
            report.is_scraping = false;
            report.is_unfit = true;
        });
        assert!(is_shrink_contradicted(&empty, &[Some(&unfit), None], 7));
        assert!(!is_shrink_contradicted(
            &empty,
            &[Some(&unfit), Some(&empty)],
            7
        ));
        assert!(!is_shrink_contradicted(&empty, &[], 7));
    }

    #[test]
    fn a_peer_that_has_not_noticed_an_outage_yet_is_no_relay() {
        let sick = report(harms()[0].0);
        let late =
            report(|report| report.receivers.get_mut("main").unwrap().worked_ms_ago = Some(5_900));
        assert!(!can_relay(&sick, &late, "main"));
        let other = report(|report| report.receivers.get_mut("main").unwrap().hash = 1);
        assert!(!can_relay(&sick, &other, "main"));
    }
}
