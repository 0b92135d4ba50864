//! Makes up the mixed fleet of a company, which is served and verified like a recording.
//!
//! It has nodes with cAdvisor, kubelet and kube-proxy, a control plane, kube-state-metrics, common
//! servers, and many services with a few replicas, a third of them with a proxy beside them.
//!
//! A *position* is the place of one target. In each scrape interval, a *step*, a rollout gives the
//! next few positions of services to new targets, and replaces as many pods on the cluster's own
//! pages.

mod pages;
mod rules;
mod value;
mod words;

use std::io::Write as _;

use super::host::target_labels;
use super::template::identity;
use crate::gofloat::write_go_g;
use pages::{Line, NODE_PODS, Out, Pod, Program};
pub(crate) use rules::RULES;
pub(crate) use value::Value;
use words::Dice;

/// About how many targets the usual fleet has, with its nodes, services and common servers.
pub(crate) const TARGETS: u32 = 927;
const NODES: u64 = 40;
const SERVICES: u64 = 120;
const SERVERS: u64 = 27;
/// After this many responses a target's values repeat.
pub(crate) const REPLIES: u32 = 10;
pub(crate) const EXTERNAL_LABEL: (&str, &str) = ("cluster", "eu-1");

#[derive(Clone, Copy, Debug)]
enum Page {
    /// cAdvisor on the node with this number.
    Containers(u64),
    States,
    Server(Program),
    /// A runtime, and the routes of the service with this number.
    Service(Program, u64),
    /// The proxy beside the service with this number.
    Proxy(u64),
}

#[derive(Clone)]
pub(crate) struct Company {
    /// The job and the page of each position. Those that rollouts change are last.
    positions: Vec<(String, Page)>,
    first_service: u32,
    nodes: u64,
    /// Whether labels and series are given as they are after `RULES`.
    has_rules: bool,
}

fn program(
    seed: u64,
    series: u64,
    [sets_max, labels_max, histogram_percent, idle_percent]: [u64; 4],
) -> Program {
    Program {
        seed,
        series,
        sets_max,
        labels_max,
        histogram_percent,
        idle_percent,
    }
}

fn service_name(number: u64) -> String {
    format!("{}-{number}", Dice::new(&[number]).word())
}

impl Company {
    /// A company with about this many targets. A larger one has no more kinds of servers.
    pub(crate) fn new(targets: u32) -> Company {
        let scaled = |usual: u64| (usual * u64::from(targets) / u64::from(TARGETS)).max(1);
        let nodes = scaled(NODES);
        let mut positions = Vec::new();
        let mut add =
            |job: &str, page, replicas| positions.extend(vec![(job.to_owned(), page); replicas]);
        for node in 0..nodes {
            add("cadvisor", Page::Containers(node), 1);
            add("kubelet", Page::Server(program(1, 430, [6, 2, 14, 4])), 1);
            add(
                "kube-proxy",
                Page::Server(program(2, 100, [2, 2, 12, 25])),
                1,
            );
        }
        add("kube-state-metrics", Page::States, 1);
        let series = scaled(22_850).min(22_850);
        add(
            "apiserver",
            Page::Server(program(3, series, [70, 5, 45, 24])),
            3,
        );
        for number in 0..scaled(SERVERS).min(SERVERS) {
            let series = [150, 2_300, 230, 1_200, 450, 1_400, 300][number as usize % 7];
            let page = Page::Server(program(100 + number, series, [5, 3, 8, 52]));
            add(
                &format!("server{number}"),
                page,
                [1, 2, 3, 3, 6][number as usize % 5],
            );
        }
        let first_service = positions.len() as u32;
        for number in 0..scaled(SERVICES) {
            let runtime = program(4 + number / 3 % 3, 140, [3, 2, 3, 25]);
            for _ in 0..[2, 1, 12, 3, 5, 3, 6, 2, 12, 2, 2][number as usize % 11] {
                positions.push((service_name(number), Page::Service(runtime, number)));
                if number.is_multiple_of(3) {
                    positions.push(("sidecar".to_owned(), Page::Proxy(number)));
                }
            }
        }
        Company {
            positions,
            first_service,
            nodes,
            has_rules: false,
        }
    }

    /// The company as a receiver sees it after `RULES`.
    pub(crate) fn with_rules(&self) -> Company {
        Company {
            has_rules: true,
            ..self.clone()
        }
    }

    /// The number of targets at any one time.
    pub(crate) fn positions(&self) -> u32 {
        self.positions.len() as u32
    }

    pub(crate) fn position(&self, target: u32) -> u32 {
        match target.checked_sub(self.first_service) {
            Some(later) => self.first_service + later % (self.positions() - self.first_service),
            None => target,
        }
    }

    fn page(&self, target: u32) -> Page {
        self.positions[self.position(target) as usize].1
    }

    /// How many targets have been replaced after this many steps.
    pub(crate) fn replaced(&self, step: u64) -> u32 {
        (step * self.nodes.div_ceil(NODES)) as u32
    }

    /// The target that has `position` after this many steps.
    pub(crate) fn target(&self, position: u32, step: u64) -> u32 {
        let positions = self.positions() - self.first_service;
        let turns = |place| {
            self.replaced(step)
                .saturating_sub(place)
                .div_ceil(positions)
        };
        position + positions * position.checked_sub(self.first_service).map_or(0, turns)
    }

    /// The labels that discovery gives `target`, with `instance` first.
    pub(crate) fn labels(&self, target: u32) -> Vec<(&'static str, String)> {
        let job = &self.positions[self.position(target) as usize].0;
        let [instance, ..] = target_labels(target, job);
        let mut labels = vec![
            ("instance", instance),
            ("job", job.clone()),
            ("namespace", job.split('-').take(1).collect()),
            (
                "pod",
                format!("{job}-{}", Dice::new(&[target.into()]).hex(5)),
            ),
            ("service", job.clone()),
        ];
        labels.extend((!self.has_rules).then(|| (rules::DROPPED_LABEL, "http".to_owned())));
        labels
    }

    pub(crate) fn is_stamped(&self, target: u32) -> bool {
        matches!(self.page(target), Page::Containers(_))
    }

    /// Whether the series of `target` change with the steps, though not their number.
    pub(crate) fn lists_pods(&self, target: u32) -> bool {
        matches!(self.page(target), Page::Containers(_) | Page::States)
    }

    fn list(&self, target: u32, step: u64, out: Out<'_>) {
        let pods = self.nodes * NODE_PODS;
        let replaced = u64::from(self.replaced(step));
        let pod = |number| Pod::new(number, replaced.saturating_sub(number).div_ceil(pods));
        match self.page(target) {
            Page::Containers(node) => {
                let own = (node..pods).step_by(self.nodes as usize);
                pages::containers(&Vec::from_iter(own.map(pod)), out);
            }
            Page::States => pages::states(&Vec::from_iter((0..pods).map(pod)), out),
            Page::Server(program) => program.list(&[], out),
            Page::Service(runtime, number) => {
                runtime.list(&[], out);
                pages::routes(
                    &service_name(number),
                    number,
                    self.position(target).into(),
                    out,
                );
            }
            Page::Proxy(number) => {
                let service = &*service_name(number);
                let common = [
                    ("mesh_local_workload", service),
                    ("mesh_source_canonical_service", service),
                    ("mesh_source_environment", "production"),
                    ("mesh_source_trust_domain", "cluster.local"),
                    ("mesh_source_availability_zone", "west-1"),
                ];
                program(7, 1_370, [5, 2, 6, 80]).list(&common, out);
            }
        }
    }

    /// What the moving values of `target` are multiplied with in a response.
    fn factor(&self, target: u32, response: usize) -> f64 {
        let position = self.position(target).into();
        let part = |seeds: &[u64]| Dice::new(seeds).below(1 << 30) as f64 / f64::from(1 << 30);
        (1.0 + 3.0 * part(&[position]))
            * (1.0 + (response as f64 + part(&[position, response as u64])) / 200.0)
    }

    pub(crate) fn value(&self, target: u32, response: usize, value: Value) -> f64 {
        value.at(self.factor(target, response))
    }

    /// The text of a response at the Unix time `now_ms`.
    pub(crate) fn text(&self, target: u32, response: usize, step: u64, now_ms: i64) -> Vec<u8> {
        let factor = self.factor(target, response);
        let is_stamped = self.is_stamped(target);
        let mut out = Vec::new();
        self.list(target, step, &mut |line| match line {
            Line::Family(name, kind, help) => {
                if !help.is_empty() {
                    let _ = writeln!(out, "# HELP {name} {help}");
                }
                let _ = writeln!(out, "# TYPE {name} {kind}");
            }
            Line::Sample(name, labels, value) => {
                out.extend_from_slice(name.as_bytes());
                for (number, (name, value)) in labels.iter().enumerate() {
                    for part in [
                        if number == 0 { "{" } else { "," },
                        name,
                        "=\"",
                        value,
                        "\"",
                    ] {
                        out.extend_from_slice(part.as_bytes());
                    }
                }
                out.extend_from_slice(if labels.is_empty() { b" " } else { b"} " });
                write_go_g(&mut out, value.at(factor));
                if is_stamped {
                    let _ = write!(out, " {}", now_ms - i64::from(value.age_ms()));
                }
                out.push(b'\n');
            }
        });
        out
    }

    /// The series of `target` in a step, each by the [`identity`] of its labels as they are sent.
    pub(crate) fn series(&self, target: u32, step: u64) -> Vec<(u64, Value)> {
        let added = self.labels(target);
        let mut series = Vec::new();
        self.list(target, step, &mut |line| {
            if let Line::Sample(name, own, value) = line {
                let added = added.iter().map(|(name, value)| (*name, &**value));
                let added = added.filter(|(name, _)| own.iter().all(|label| label.0 != *name));
                let all = added
                    .chain(own.iter().copied())
                    .chain([("__name__", name), EXTERNAL_LABEL]);
                let mut all = Vec::from_iter(all);
                if self.has_rules && !rules::apply(&mut all) {
                    return;
                }
                series.push((
                    identity(
                        all.iter()
                            .map(|(name, value)| (name.as_bytes(), value.as_bytes())),
                    ),
                    value,
                ));
            }
        });
        series
    }

    /// The number of series of all targets.
    pub(crate) fn series_count(&self) -> u64 {
        let mut count = 0;
        for position in 0..self.positions() {
            self.list(position, 0, &mut |line| {
                count += u64::from(matches!(line, Line::Sample(..)))
            });
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn the_usual_company_has_its_size_and_a_larger_one_grows_with_it() {
        let company = Company::new(TARGETS);
        assert!(
            company.positions().abs_diff(TARGETS) < 20,
            "{}",
            company.positions()
        );
        assert!(company.series_count().abs_diff(875_000) < 20_000);
        assert!((9..=10).contains(&(Company::new(10 * TARGETS).positions() / TARGETS)));
    }

    #[test]
    fn a_step_replaces_one_target_and_one_pod() {
        let company = Company::new(30);
        let targets = |step| {
            (0..company.positions())
                .map(|position| company.target(position, step))
                .collect::<Vec<_>>()
        };
        for step in 0..100 {
            let before = targets(step);
            let mut now = targets(step + 1);
            assert!(
                now.iter()
                    .map(|target| company.position(*target))
                    .eq(0..company.positions())
            );
            now.retain(|target| !before.contains(target));
            assert_eq!(now, [company.positions() + company.replaced(step)]);
        }
        for position in 0..company.positions() {
            let [before, now] = [1, 2].map(|step| company.series(position, step));
            let all: HashSet<u64> = before.iter().chain(&now).map(|series| series.0).collect();
            let new = usize::from(company.lists_pods(position)) * now.len() / NODE_PODS as usize;
            assert_eq!((now.len(), all.len()), (before.len(), before.len() + new));
        }
    }
}
