//! Makes up the lines of each kind of program that a company runs.
//!
//! The numbers here give the pages the sizes, labels, values and gzip ratios of real ones.

use super::value::{AGE_MS_END, Value};
use super::words::Dice;

/// The pods of a node that cAdvisor reports, each with three cgroups.
pub(super) const NODE_PODS: u64 = 21;
const BOUNDS: [&str; 12] = [
    "0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "2.5", "5", "10", "+Inf",
];

pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

pub(super) enum Line<'a> {
    /// The name, the type and the help text, which may be empty.
    Family(&'a str, &'a str, &'a str),
    Sample(&'a str, Labels<'a>, Value),
}

pub(super) type Out<'a> = &'a mut dyn FnMut(Line<'_>);

/// A program whose replicas all have the same series.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    pub(super) seed: u64,
    pub(super) series: u64,
    /// The most label sets of a family that has labels, and their most labels.
    pub(super) sets_max: u64,
    pub(super) labels_max: u64,
    pub(super) histogram_percent: u64,
    pub(super) idle_percent: u64,
}

impl Program {
    /// Lists the page. A proxy has `common` labels on all series, and no help texts.
    pub(super) fn list(self, common: Labels<'_>, out: Out<'_>) {
        let dice = &mut Dice::new(&[self.seed]);
        let program = dice.word();
        let mut part = String::new();
        let mut series = 0;
        let mut names = std::collections::HashSet::new();
        while series < self.series {
            if part.is_empty() || dice.chance(12) {
                part = dice.words(2, "_");
            }
            let is_histogram = dice.chance(self.histogram_percent);
            let (kind, unit) = match is_histogram {
                true => ("histogram", "_seconds"),
                false => dice.pick(&[("counter", "_total"), ("gauge", "_bytes"), ("gauge", "")]),
            };
            let name = format!("{program}_{part}_{}{unit}", dice.word());
            if !names.insert(name.clone()) {
                continue;
            }
            let help = dice.help(&name);
            out(Line::Family(
                &name,
                kind,
                if common.is_empty() { &help } else { "" },
            ));
            let (sets, count) = match dice.chance(50) {
                true => (
                    1 + dice.below(self.sets_max),
                    self.labels_max - dice.below(2),
                ),
                false => (1, 0),
            };
            let keys = &["type", "operation", "group", "scope", "verb"][..count as usize];
            let mut values = Vec::from_iter(keys.iter().map(|_| dice.word().to_owned()));
            for set in 0..sets {
                if let [first, .., last] = &mut values[..] {
                    *first = format!("{}_{set}", dice.word());
                    *last = dice.word().into();
                } else if let [only] = &mut values[..] {
                    *only = format!("{}_{set}", dice.word());
                }
                let own = keys.iter().copied().zip(values.iter().map(String::as_str));
                let labels = Vec::from_iter(common.iter().copied().chain(own));
                if is_histogram {
                    let end = dice.pick(&[10, 30, 100, 1_000, 100_000]);
                    let count = dice.below(end) * u64::from(!dice.chance(self.idle_percent));
                    histogram(&name, &labels, count, 1 + dice.below(3), dice, out);
                    series += BOUNDS.len() as u64 + 2;
                } else {
                    out(Line::Sample(
                        &name,
                        &labels,
                        Value::draw(dice, self.idle_percent),
                    ));
                    series += 1;
                }
                if series >= self.series {
                    break;
                }
            }
        }
    }
}

/// A histogram whose `count` observations are spread over the first `spread` buckets.
fn histogram(
    name: &str,
    labels: Labels<'_>,
    count: u64,
    spread: u64,
    dice: &mut Dice,
    out: Out<'_>,
) {
    let bucket = format!("{name}_bucket");
    let moves = dice.chance(50);
    let mut all = labels.to_vec();
    for (bound, number) in BOUNDS.into_iter().zip(1..) {
        all.push(("le", bound));
        out(Line::Sample(
            &bucket,
            &all,
            Value::new(count * spread.min(number) / spread, 0, moves),
        ));
        all.pop();
    }
    let sum = Value::new(dice.below(1 << 49) * count.min(1), 12, moves);
    out(Line::Sample(&format!("{name}_sum"), labels, sum));
    out(Line::Sample(
        &format!("{name}_count"),
        labels,
        Value::new(count, 0, moves),
    ));
}

/// The requests of one replica of a service. It has not met all errors that the others have.
pub(super) fn routes(service: &str, seed: u64, replica: u64, out: Out<'_>) {
    const NAME: &str = "http_server_seconds";
    let dice = &mut Dice::new(&[seed]);
    let own = &mut Dice::new(&[seed, replica]);
    let paths = [(); 20].map(|()| dice.word());
    let routes = (0..5 + dice.below(55)).map(|_| {
        (
            dice.pick(&["GET", "POST"]),
            dice.pick(&paths),
            dice.pick(&["200", "200", "404", "500"]),
        )
    });
    out(Line::Family(NAME, "histogram", ""));
    for (method, path, status) in std::collections::BTreeSet::from_iter(routes) {
        if status == "200" || own.chance(60) {
            let route = format!("/{service}/{path}");
            let labels = [("method", method), ("route", &route), ("status", status)];
            let end = 10_u64.pow(2 + own.below(5) as u32);
            histogram(NAME, &labels, 1 + own.below(end), 6, own, out);
        }
    }
}

/// A pod as the cluster's exporters name it.
pub(super) struct Pod {
    seed: u64,
    namespace: String,
    app: String,
    name: String,
    uid: String,
}

impl Pod {
    /// The pod in place `number` of the cluster, after it was replaced `generation` times.
    pub(super) fn new(number: u64, generation: u64) -> Pod {
        let set = &mut Dice::new(&[number / 3]);
        let own = &mut Dice::new(&[number, generation]);
        let app = set.words(2, "-");
        Pod {
            seed: own.below(u64::MAX),
            namespace: format!("team-{}", set.word()),
            name: format!("{app}-{}-{}", set.hex(9), own.hex(5)),
            uid: [8, 4, 4, 4, 12].map(|digits| own.hex(digits)).join("-"),
            app,
        }
    }
}

/// A pod or a cgroup: its seed, its labels and the age of its timestamp.
type Object<'a> = (u64, Vec<(&'a str, &'a str)>, u64);

/// Lists `families`, each given by the number of series that an object has in it.
fn by_family(
    prefix: &str,
    families: impl Iterator<Item = usize>,
    objects: &[Object<'_>],
    idle_percent: u64,
    out: Out<'_>,
) {
    let mut all = Vec::new();
    for (series, family) in families.zip(0..) {
        let dice = &mut Dice::new(&[idle_percent, family]);
        let name = format!(
            "{prefix}_{}_{family}",
            dice.words(prefix.len() as u64 / 3, "_")
        );
        out(Line::Family(&name, "gauge", &dice.help(&name)));
        let idle_percent = if dice.chance(idle_percent) { 100 } else { 10 };
        for (seed, labels, age_ms) in objects {
            let own = &mut Dice::new(&[*seed, family]);
            for state in &["running", "waiting", "stopped", "failed", "unknown"][..series] {
                all.clone_from(labels);
                all.extend((series > 1).then_some(("state", *state)));
                out(Line::Sample(
                    &name,
                    &all,
                    Value::draw(own, idle_percent).aged(*age_ms),
                ));
            }
        }
    }
}

/// cAdvisor's page: the cgroups of each pod, of its sandbox and of its container.
pub(super) fn containers(pods: &[Pod], out: Out<'_>) {
    let mut cgroups = Vec::new();
    for pod in pods {
        let dice = &mut Dice::new(&[pod.seed]);
        let slice = format!("/kubepods/burstable/pod{}", pod.uid);
        for (container, image) in [("", ""), ("", "pause"), (&*pod.app, &*pod.app)] {
            let own = match dice.hex(64) {
                _ if image.is_empty() => [slice.clone(), String::new(), String::new()],
                id => [format!("{slice}/{id}"), format!("{image}:1.4"), id],
            };
            cgroups.push((dice.below(u64::MAX), pod, container, own));
        }
    }
    let objects = Vec::from_iter(cgroups.iter().map(
        |(seed, pod, container, [id, image, name])| {
            let labels = vec![
                ("container", *container),
                ("id", id),
                ("image", image),
                ("name", name),
                ("namespace", &pod.namespace),
                ("pod", &pod.name),
            ];
            (*seed, labels, seed % AGE_MS_END)
        },
    ));
    by_family(
        "container",
        [1, 1, 1, 1, 1, 1, 1, 1, 1, 5].into_iter().cycle().take(55),
        &objects,
        72,
        out,
    );
}

/// The page of kube-state-metrics.
pub(super) fn states(pods: &[Pod], out: Out<'_>) {
    let objects = Vec::from_iter(pods.iter().map(|pod| {
        (
            pod.seed,
            vec![
                ("namespace", &*pod.namespace),
                ("pod", &pod.name),
                ("uid", &pod.uid),
            ],
            0,
        )
    }));
    by_family(
        "kube_pod",
        [1, 5, 3, 2, 3].into_iter().cycle().take(28),
        &objects,
        80,
        out,
    );
}
