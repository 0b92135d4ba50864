//! Groups the targets into units that can be queried, and pairs them with the receiver's targets.
//!
//! A receiver does not know which target a series is from. So series are told apart by `job` and
//! `instance`, and targets that share both are compared together.

use super::findings::Findings;
use super::outlet::Destination;
use super::receiver::{QueryClient, is_plain_name, matcher};
use ringscrape_model::labels::Labels;
use ringscrape_target::Target;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// If more targets than this share `job` and `instance`, a third label tells them apart.
const UNIT_TARGETS_MAX: usize = 20;

/// The values of the labels that identify a unit: `job`, `instance` and sometimes a third.
pub(super) type UnitKey = Vec<String>;

/// The targets whose series have the same key.
pub(super) struct Unit {
    pub(super) key: UnitKey,
    /// The key that the old agent gives them.
    pub(super) old_key: UnitKey,
    pub(super) targets: Vec<Arc<Target>>,
}

pub(super) struct Plan {
    /// The names of the labels that make up a key.
    key_labels: Vec<String>,
    /// Ordered by key.
    pub(super) units: Vec<Unit>,
    /// The receiver's targets that no unit is paired with.
    pub(super) unpaired: BTreeSet<UnitKey>,
    pub(super) is_sampled: bool,
    /// The labels that the endpoint adds to every target. They tell the old agent's series from
    /// those of other agents.
    added_labels: Vec<(String, String)>,
    /// The user's matchers, which take the place of `added_labels`.
    selector: Option<String>,
    sends_up: bool,
}

impl Plan {
    pub(super) fn new(targets: Vec<Arc<Target>>, outlet: &Destination) -> Self {
        let mut plan = Self {
            key_labels: vec!["job".to_owned(), "instance".to_owned()],
            units: Vec::new(),
            unpaired: BTreeSet::new(),
            is_sampled: false,
            added_labels: Vec::new(),
            selector: None,
            sends_up: false,
        };
        let mut ups = Vec::new();
        for target in &targets {
            let (up, is_sent) = outlet.up(&target.labels);
            plan.sends_up |= is_sent;
            ups.push(up);
        }
        if let (Some(up), Some(target)) = (ups.first(), targets.first()) {
            let added = up.iter().filter(|&(name, value)| {
                !matches!(name, "__name__" | "job" | "instance")
                    && target.labels.get(name).is_empty()
                    && ups.iter().all(|other| other.get(name) == value)
            });
            plan.added_labels = added
                .map(|(name, value)| (name.into(), value.into()))
                .collect();
        }
        plan.key_labels.extend(third_label(&ups));
        let mut units: BTreeMap<UnitKey, Vec<Arc<Target>>> = BTreeMap::new();
        for (target, up) in targets.into_iter().zip(&ups) {
            units.entry(plan.key(up)).or_default().push(target);
        }
        plan.units
            .extend(units.into_iter().map(|(key, targets)| Unit {
                old_key: key.clone(),
                key,
                targets,
            }));
        plan
    }

    pub(super) fn key(&self, series: &Labels) -> UnitKey {
        let values = self
            .key_labels
            .iter()
            .map(|name| series.get(name).to_owned());
        values.collect()
    }

    /// Asks the receiver for the old agent's targets, and pairs the units with them.
    pub(super) fn pair_with_receiver(
        &mut self,
        receiver: &QueryClient,
        selector: Option<&str>,
        findings: &mut Findings,
    ) -> Result<(), String> {
        if let Some(selector) = selector {
            self.added_labels.clear();
            let matchers = selector.trim().trim_matches(['{', '}', ',']);
            self.selector = Some(matchers.to_owned()).filter(|text| !text.is_empty());
        }
        let mut listed = self.receiver_targets(receiver)?;
        if listed.is_empty() && self.sends_up && !self.added_labels.is_empty() {
            for (name, value) in std::mem::take(&mut self.added_labels) {
                let matcher = matcher(&name, [value.as_str()]);
                match receiver.query(&format!("count(up{{{matcher}}})"))?.len() {
                    0 => findings.notes.push(format!(
                        "the receiver has no target with {matcher}; if it has series of other \
                         agents too, leave them out with --selector"
                    )),
                    _ => self.added_labels.push((name, value)),
                }
            }
            listed = self.receiver_targets(receiver)?;
        }
        if listed.is_empty() && self.sends_up {
            let note = "the receiver has no current `up`: does the old agent run, and is this its \
                        tenant?";
            findings.notes.push(note.to_owned());
        }
        self.pair(listed);
        Ok(())
    }

    fn receiver_targets(&self, receiver: &QueryClient) -> Result<BTreeSet<UnitKey>, String> {
        let names = self.key_labels.join(",");
        let matchers = self.agent_matchers(&[]).join(",");
        let found = receiver.query(&format!("count by ({names}) (up{{{matchers}}})"))?;
        Ok(found.iter().map(|(labels, _)| self.key(labels)).collect())
    }

    /// The matchers that select the old agent's series. They also allow the values with which any
    /// of `series` overrides an external label.
    fn agent_matchers(&self, series: &[&Labels]) -> Vec<String> {
        let matchers = self.added_labels.iter().map(|(name, value)| {
            let own = series.iter().map(|labels| labels.get(name));
            matcher(name, BTreeSet::from_iter(own.chain([value.as_str()])))
        });
        matchers.chain(self.selector.clone()).collect()
    }

    /// A query that selects at least the series with these keys. `series` are those expected.
    pub(super) fn query(&self, keys: &[&UnitKey], series: &[&Labels]) -> String {
        let mut matchers = self.agent_matchers(series);
        let mut may_be_empty = true;
        for (index, name) in self.key_labels.iter().enumerate() {
            let values = BTreeSet::from_iter(keys.iter().map(|key| key[index].as_str()));
            may_be_empty &= values.contains("");
            matchers.push(matcher(name, values));
        }
        if may_be_empty {
            // PromQL refuses a selector that matches a series without labels.
            matchers.push("__name__!=\"\"".to_owned());
        }
        format!("{{{}}}", matchers.join(","))
    }

    /// A query for the series with this name. `series` are those expected.
    pub(super) fn query_name(&self, name: &str, series: &[&Labels]) -> String {
        let mut matchers = self.agent_matchers(series);
        matchers.push(matcher("__name__", [name]));
        format!("{{{}}}", matchers.join(","))
    }

    /// Finds the old key of each unit whose own key the receiver does not know. A unit is paired
    /// with one of the receiver's targets if they are the only two left that agree in part of the
    /// key.
    fn pair(&mut self, mut listed: BTreeSet<UnitKey>) {
        let mut open: Vec<&mut Unit> = self.units.iter_mut().collect();
        open.retain(|unit| !listed.remove(&unit.key));
        let parts: [fn(&UnitKey) -> UnitKey; 3] = [
            |key| {
                replace_part(
                    key,
                    1,
                    key[1].rsplit_once(':').map_or(&key[1], |(host, _)| host),
                )
            },
            |key| replace_part(key, 0, ""),
            |key| replace_part(key, 1, ""),
        ];
        for part in parts {
            let mut groups: BTreeMap<UnitKey, (Vec<&mut Unit>, Vec<UnitKey>)> = BTreeMap::new();
            for unit in open.drain(..) {
                groups.entry(part(&unit.key)).or_default().0.push(unit);
            }
            for key in std::mem::take(&mut listed) {
                groups.entry(part(&key)).or_default().1.push(key);
            }
            for (mut units, mut keys) in groups.into_values() {
                if let ([unit], [key]) = (&mut units[..], &mut keys[..]) {
                    unit.old_key = std::mem::take(key);
                } else {
                    open.extend(units);
                    listed.extend(keys);
                }
            }
        }
        self.unpaired = listed;
    }

    /// Leaves out the receiver's targets of the jobs that are not `wanted` and have no unit.
    pub(super) fn forget_other_jobs(&mut self, wanted: &[String]) {
        let of_units = self.units.iter().map(|unit| &unit.old_key[0]);
        let jobs = BTreeSet::from_iter(of_units.chain(wanted));
        self.unpaired.retain(|key| jobs.contains(&key[0]));
    }

    /// Keeps at most `count` units of each job.
    pub(super) fn sample(&mut self, count: usize) {
        let mut is_kept = Vec::new();
        for job in self.units.chunk_by(|a, b| a.key[0] == b.key[0]) {
            is_kept.extend((0..job.len()).map(|index| index * count % job.len() < count));
        }
        self.is_sampled = is_kept.contains(&false);
        let mut is_kept = is_kept.into_iter();
        self.units.retain(|_| is_kept.next() == Some(true));
    }
}

fn replace_part(key: &UnitKey, index: usize, value: &str) -> UnitKey {
    let mut key = key.clone();
    value.clone_into(&mut key[index]);
    key
}

/// Chooses a third label for the key if many targets share `job` and `instance`: the label with the
/// most distinct values in the largest such group.
fn third_label(ups: &[Labels]) -> Option<String> {
    let mut groups: BTreeMap<_, Vec<&Labels>> = BTreeMap::new();
    for up in ups {
        let key = (up.get("job"), up.get("instance"));
        groups.entry(key).or_default().push(up);
    }
    let largest = groups.into_values().max_by_key(Vec::len)?;
    let first = largest
        .first()
        .filter(|_| largest.len() > UNIT_TARGETS_MAX)?;
    let names = first.iter().map(|(name, _)| name);
    let counted = names.filter(|name| is_plain_name(name)).map(|name| {
        let values = BTreeSet::from_iter(largest.iter().map(|up| up.get(name)));
        (values.len(), name)
    });
    let (count, name) = counted.max()?;
    (count > 1).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> UnitKey {
        text.split(' ').map(str::to_owned).collect()
    }

    fn plan(keys: impl Iterator<Item = UnitKey>) -> Plan {
        let unit = |key: UnitKey| Unit {
            old_key: key.clone(),
            key,
            targets: Vec::new(),
        };
        Plan {
            key_labels: key("job instance"),
            units: keys.map(unit).collect(),
            unpaired: BTreeSet::new(),
            is_sampled: false,
            added_labels: Vec::new(),
            selector: None,
            sends_up: true,
        }
    }

    #[test]
    fn targets_are_paired_across_a_new_port_job_or_instance() {
        let new = ["a h", "a i", "a j:1", "b k:1", "c l:1", "d m", "d n"];
        let old = ["a h:80", "a i:80", "a j:1", "x k:1", "c box", "d m", "d n"];
        let mut plan = plan(new.into_iter().map(key));
        let listed = old[..5].iter().chain(&["d o"]);
        plan.pair(listed.map(|text| key(text)).collect());
        let paired = plan.units.iter().map(|unit| unit.old_key.join(" "));
        assert_eq!(Vec::from_iter(paired), old);
        assert_eq!(plan.unpaired, BTreeSet::from([key("d o")]));
    }

    #[test]
    fn a_wanted_job_without_targets_keeps_those_of_the_old_agent() {
        let mut plan = plan([key("a h")].into_iter());
        plan.pair(BTreeSet::from(["a h", "b i", "c j"].map(key)));
        plan.forget_other_jobs(&key("a b"));
        assert_eq!(plan.unpaired, BTreeSet::from([key("b i")]));
    }

    #[test]
    fn a_sample_is_spread_over_each_job() {
        let keys = (0..9).map(|n| key(&format!("a {n}")));
        let mut plan = plan(keys.chain([key("b 0")]));
        plan.sample(3);
        let kept = plan.units.iter().map(|unit| unit.key.join(" "));
        assert_eq!(Vec::from_iter(kept), ["a 0", "a 3", "a 6", "b 0"]);
    }
}
