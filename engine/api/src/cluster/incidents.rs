//! Groups the problems of all nodes by their cause, for the pages and for `cluster status`.

use super::fitness::{Cause, FitnessView, NodeFitness, Problem};
use super::view::{ClusterView, MemberState};
use ringscrape_config::format_duration;
use serde::Serialize;
use std::collections::BTreeMap;

/// The most details of one incident, and the most nodes that one detail names.
const SHOWN_MAX: usize = 6;

/// All problems in the cluster that have the same cause.
#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Incident {
    /// What is wrong.
    pub title: String,
    /// What the nodes report, and a forecast of when a backlog will be sent or reach its limit.
    pub details: Vec<String>,
    /// What to do.
    pub advice: &'static str,
    /// The anchor of its section on the page `/runbooks`.
    pub runbook: &'static str,
    /// A warning does not fail `cluster status --check`.
    pub is_warning: bool,
}

/// The title, the advice and the runbook of a cause. A problem's subject completes the title.
#[rustfmt::skip]
fn cause_texts(cause: Cause) -> [&'static str; 3] {
    match cause {
        Cause::Endpoint => ["Samples are late for the endpoint",
            "Repair the receiver or the way to it. Samples wait in the WAL.", "samples-are-late"],
        Cause::NodeDown => ["A node is down or cut off",
            "Start it again with its disk, or repair the network.", "a-lost-node"],
        Cause::Disk => ["The WAL cannot be written",
            "Free or repair the disk. A restart loses what is only in memory.", "a-full-disk"],
        Cause::HungDisk => ["A disk does not respond",
            "Repair the volume. A restart loses what is only in memory.", "a-hung-disk"],
        Cause::Unscraped => ["Targets are not scraped",
            "Add nodes, or raise their limits.", "targets-are-not-scraped"],
        Cause::Cpu => ["CPU is short",
            "Raise the CPU limit, or add shards or nodes.", "scrapes-are-missed"],
        Cause::Held => ["Samples wait for another node",
            "Check that it runs and can send.", "samples-are-late"],
        Cause::Lost => ["Samples were lost",
            "The node's log names the cause.", "samples-are-lost"],
        Cause::Unaccounted => ["Samples are unaccounted for",
            "Check the receiver for gaps, and report a bug.", "samples-may-be-missing"],
        Cause::Damage => ["A WAL is damaged",
            "Run `ringscrape wal verify`, and check the disk.", "a-damaged-wal"],
        Cause::Orphan => ["A backlog has no endpoint",
            "Give it to another endpoint, or let it expire.", "a-backlog-without-an-endpoint"],
        Cause::Unfit => ["A node is unfit",
            "Check its log, network and memory limit.", "a-node-that-gives-up-its-targets"],
        Cause::Drift => ["Configurations differ",
            "Give all nodes the same file, and reload them.", "configurations-differ"],
        Cause::EmptyJob => ["A job has lost all its targets",
            "Check its sources and rules on /service-discovery.", "a-job-has-no-targets"],
        Cause::Series => ["Series are left out",
            "Drop the metric that has grown, or raise the limit.", "series-are-left-out"],
        Cause::Doubtful => ["Samples may be missing",
            "They have usually arrived. Check the receiver for gaps.", "samples-may-be-missing"],
        Cause::Other => ["Nodes of another release have problems", "See their logs.", ""],
    }
}

impl FitnessView {
    /// The cluster's incidents, including the active nodes whose health is unknown.
    #[doc(hidden)]
    pub fn incidents(&self, view: &ClusterView) -> Vec<Incident> {
        let mut nodes = self.nodes.clone();
        let active = view
            .members
            .iter()
            .filter(|member| member.state == MemberState::Participant);
        for member in active.filter(|member| self.silent.contains(&member.name)) {
            let mut node = NodeFitness {
                name: member.name.clone(),
                ..NodeFitness::default()
            };
            node.add(Problem::new(Cause::NodeDown, "does not report its health"));
            nodes.push(node);
        }
        incidents(view, &nodes)
    }
}

/// The incidents of a cluster, the most urgent first.
pub fn incidents(view: &ClusterView, nodes: &[NodeFitness]) -> Vec<Incident> {
    let mut all = cluster_problems(view);
    for node in nodes {
        let has_cause = |text: &String| node.causes.iter().any(|problem| problem.text == *text);
        for (texts, is_warning) in [(&node.problems, false), (&node.warnings, true)] {
            for text in texts.iter().filter(|text| !has_cause(text)) {
                let mut problem = Problem::new(Cause::Other, text);
                problem.is_warning = is_warning;
                all.push((&node.name, problem));
            }
        }
        all.extend(
            node.causes
                .iter()
                .map(|problem| (&*node.name, problem.clone())),
        );
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (node, problem) in &all {
        let key = (problem.cause, &*problem.subject);
        groups.entry(key).or_default().push((*node, problem));
    }
    // When a node is down or cannot send, other nodes hold samples back as a consequence.
    let is_reason = |key: &(Cause, _)| matches!(key.0, Cause::Endpoint | Cause::NodeDown);
    if let Some(reason) = groups.keys().copied().find(is_reason) {
        let held = groups.remove(&(Cause::Held, "")).unwrap_or_default();
        groups.entry(reason).or_default().extend(held);
    }
    let incident = |((cause, subject), problems): (_, Vec<(_, &Problem)>)| {
        let [title, advice, runbook] = cause_texts(cause);
        let mut incident = Incident {
            title: format!("{title} {subject}").trim_end().to_owned(),
            details: details(&problems),
            advice,
            runbook,
            is_warning: problems.iter().all(|(_, problem)| problem.is_warning),
        };
        add_backlog(&mut incident, &problems);
        incident
    };
    groups.into_iter().map(incident).collect()
}

/// The problems that can be read from the cluster status itself, each with the subject of its
/// sentence, such as a node's name.
fn cluster_problems(view: &ClusterView) -> Vec<(&str, Problem)> {
    let mut all = Vec::new();
    let mut add = |who, cause, text: &str| all.push((who, Problem::new(cause, text)));
    if view.is_isolated {
        let text = "is isolated: it sees fewer than half of the members and keeps its targets; if \
                    the others are gone, run `ringscrape cluster forget NODE`";
        add(&*view.this_node, Cause::NodeDown, text);
    }
    if view.is_standing_still {
        let text = "was stalled and scrapes nothing until a peer responds";
        add(&view.this_node, Cause::NodeDown, text);
    }
    for member in &view.members {
        let text = match member.state {
            MemberState::Suspect => "does not respond",
            MemberState::Dead => "is dead: other nodes took its targets",
            _ => continue,
        };
        add(&member.name, Cause::NodeDown, text);
    }
    if let count @ 1.. = view.targets_refused {
        let text = format!("has capacity for {count} targets (--cluster.samples-per-second-max)");
        add("no node", Cause::Unscraped, &text);
    }
    // Release 0.1.0 reports only the targets without an owner.
    if let count @ 1.. = view.targets_unscraped.max(view.targets_unowned) {
        let cause = match count > view.targets_unowned {
            true => Cause::NodeDown,
            false => Cause::Unscraped,
        };
        add("nobody", cause, &format!("scrapes {count} targets"));
    }
    for job in &view.drift {
        let others = job.versions.iter().filter(|version| !version.is_in_force);
        let text = match &*Vec::from_iter(others.map(|version| version.nodes.join(", "))).join(", ")
        {
            "" => "between nodes: each scrapes its share with its own settings".to_owned(),
            nodes => format!("or is missing on {nodes}: those nodes do not scrape it"),
        };
        add("job", Cause::Drift, &format!("{} differs {text}", job.job));
    }
    all
}

/// One line for each different problem, with all nodes that have it.
fn details(problems: &[(&str, &Problem)]) -> Vec<String> {
    let mut by_text = BTreeMap::<_, Vec<_>>::new();
    for (node, problem) in problems
        .iter()
        .filter(|(_, problem)| problem.backlog.is_none())
    {
        let nodes = by_text.entry((problem.cause, &problem.text)).or_default();
        nodes.push(node.to_string());
    }
    let lines = by_text.into_iter().map(|((_, text), mut nodes)| {
        match (nodes.remove(0), &*shortened(nodes).join(", ")) {
            (first, "") => format!("{first} {text}"),
            (first, others) => format!("{first} {text} (also {others})"),
        }
    });
    shortened(lines.collect())
}

fn shortened(mut texts: Vec<String>) -> Vec<String> {
    if let more @ 2.. = texts.len().saturating_sub(SHOWN_MAX) {
        texts.truncate(SHOWN_MAX);
        texts.push(format!("and {more} more"));
    }
    texts
}

/// Adds a summary of the nodes' backlogs to the incident: the receiver's response, the total size,
/// and when the backlogs will be sent or reach a limit.
fn add_backlog(incident: &mut Incident, problems: &[(&str, &Problem)]) {
    let all = problems.iter();
    let all =
        all.filter_map(|(node, problem)| Some((node, &problem.text, problem.backlog.as_ref()?)));
    let worst = all
        .clone()
        .max_by_key(|(.., backlog)| (!backlog.error.is_empty(), backlog.lag_ms));
    let Some((node, text, worst)) = worst else {
        return;
    };
    if !worst.error.is_empty() {
        incident.title += &format!(": {}", worst.error);
    }
    incident.advice = match worst.status {
        401 | 403 => "Give the endpoint valid credentials. Samples wait in the WAL.",
        429 => "Raise the receiver's limits. Samples wait in the WAL.",
        _ if worst.error.is_empty() => "If the backlog grows, check `rate_limit` and the CPU.",
        _ => incident.advice,
    };
    let samples = all
        .clone()
        .fold(0, |sum, (.., backlog)| backlog.samples.saturating_add(sum));
    let names = shortened(all.clone().map(|(node, ..)| node.to_string()).collect()).join(", ");
    let gone_s = all
        .clone()
        .try_fold(0, |most, (.., backlog)| Some(backlog.gone_in_s?.max(most)));
    let first_full = all.filter_map(|(node, _, backlog)| Some((backlog.full.as_ref()?, node)));
    let outlook = match (gone_s, first_full.min()) {
        (Some(seconds), _) => format!("will be gone in about {}", rough_duration(seconds)),
        (_, Some(((0, limit), node))) => format!("has filled {limit} of {node}"),
        (_, Some(((seconds, limit), node))) => {
            format!(
                "will fill {limit} of {node} in about {}",
                rough_duration(*seconds)
            )
        }
        (None, None) => "is not shrinking".to_owned(),
    };
    let backlog = format!("the backlog of {samples} samples on {names} {outlook}");
    incident.details.extend([format!("{node} {text}"), backlog]);
}

/// Rounds a forecast down to the largest unit of which it has at least two.
fn rough_duration(seconds: u64) -> String {
    let mut units = [86_400, 3_600, 60].into_iter();
    let unit = units.find(|unit| seconds >= 2 * unit).unwrap_or(1);
    format_duration((seconds - seconds % unit).saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fitness::Backlog;

    fn behind(name: &str, backlog: Backlog) -> NodeFitness {
        let mut node = NodeFitness {
            name: name.to_owned(),
            ..NodeFitness::default()
        };
        node.add(Problem::of_endpoint("main", "is behind", Some(backlog)));
        node
    }

    #[test]
    fn an_outage_is_one_incident_with_its_response_and_the_first_full_disk() {
        let nodes = [("a", 90_000), ("b", 11_000), ("c", 50_000)].map(|(name, seconds)| {
            let backlog = Backlog {
                samples: 100,
                lag_ms: seconds,
                status: 401,
                error: "it responds with 401".to_owned(),
                full: Some((seconds, "the disk".to_owned())),
                gone_in_s: None,
            };
            let mut node = behind(name, backlog);
            node.add(Problem::new(Cause::Held, "holds samples"));
            node.add(Problem::of_endpoint("main", "cannot send", None));
            node
        });
        let expected = Incident {
            title: "Samples are late for the endpoint main: it responds with 401".to_owned(),
            details: vec![
                "a cannot send (also b, c)".to_owned(),
                "a holds samples (also b, c)".to_owned(),
                "a is behind".to_owned(),
                "the backlog of 300 samples on a, b, c will fill the disk of b in about 3h".into(),
            ],
            advice: "Give the endpoint valid credentials. Samples wait in the WAL.",
            runbook: "samples-are-late",
            is_warning: false,
        };
        assert_eq!(incidents(&ClusterView::default(), &nodes), [expected]);
    }

    #[test]
    fn a_backlog_is_gone_when_the_last_node_has_sent_it() {
        for (second, end) in [(Some(200), "gone in about 3m"), (None, "not shrinking")] {
            let backlogs = [Some(20), second].map(|gone_in_s| Backlog {
                gone_in_s,
                ..Backlog::default()
            });
            let found = incidents(
                &ClusterView::default(),
                &backlogs.map(|backlog| behind("a", backlog)),
            );
            assert!(found[0].details[1].ends_with(end), "{found:?}");
        }
    }

    #[test]
    fn the_problems_of_older_and_newer_releases_are_shown() {
        let nodes = serde_json::json!([
            {"name": "a", "problems": ["fails"]},
            {"name": "b", "problems": ["fails"], "causes": [{"cause": "later", "text": "fails"}]},
        ]);
        let nodes: Vec<_> = serde_json::from_value(nodes).unwrap();
        let found = incidents(&ClusterView::default(), &nodes);
        assert_eq!(found[0].details, ["a fails (also b)"]);
        assert!(found.len() == 1 && !found[0].is_warning);
    }
}
