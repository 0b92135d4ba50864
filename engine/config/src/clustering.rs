//! Parses a job's `clustering` block, which says how cluster nodes share the job's targets.

use super::KeyLabels;
use super::section::{Fields, Section, key};
use ringscrape_base::key::REPLICAS_MAX;

/// `clustering` of a job.
pub(crate) const CLUSTERING: Section = Section::new(
    "scrape_configs[].clustering",
    &[
        key("enabled", "true or false", "true").doc(
            "Whether a target is scraped by one node of the cluster, not by each node that has \
             the job. Without `--cluster.enabled` there is one node.",
        ),
        key("key_labels", "list of names", "all labels").doc(
            "Only these labels decide which node scrapes a target: it stays where it is when \
             others change. Targets with the same values in all of them move together.",
        ),
        key("exclude_labels", "list of names", "none")
            .doc("Labels to ignore when choosing a target's node. Not allowed with `key_labels`."),
        key("replication_factor", "count, 1 to 8", "1").doc(
            "How many different nodes scrape each target, at times spread evenly over the \
             interval. Capped at the number of nodes, which is one without `--cluster.enabled`. \
             Values above 1 require `replica_label`.",
        ),
        key("replica_label", "name", "none").doc(
            "Label that is added to each target after `relabel_configs`, with the number of the \
             replica: `0` for the first. It tells their series apart, whichever nodes scrape \
             them, and wins over a label of the same name that the target has.",
        ),
    ],
);

/// Whether and how the nodes of a cluster share the targets.
pub(super) struct Clustering {
    pub(super) is_enabled: bool,
    pub(super) key_labels: KeyLabels,
    /// How many nodes scrape a target.
    pub(super) factor: u8,
    /// The label that tells the replicas' series apart; empty if the job has no replicas.
    pub(super) replica_label: String,
}

/// Reads a job's `clustering` block. `is_local` is true if only this node discovers its targets.
pub(super) fn read(fields: &Fields<'_>, is_local: bool) -> Clustering {
    let clustering = fields.subsection("clustering", &CLUSTERING);
    let names = |key| {
        let mut names = clustering.texts(key).unwrap_or_default();
        if let Some(name) = names.iter().find(|name| name.starts_with("__")) {
            let message = format!(
                "`{key}`: a target has no label {name:?} after relabelling; copy it to another \
                 name in `relabel_configs`"
            );
            clustering.refuse(key, message);
        }
        names.sort();
        names.dedup();
        names
    };
    let only = names("key_labels");
    let without = names("exclude_labels");
    let labels = match (only.is_empty(), without.is_empty()) {
        (true, true) => KeyLabels::All,
        (false, true) => KeyLabels::Only(only),
        (true, false) => KeyLabels::Without(without),
        (false, false) => {
            let message = "`exclude_labels` cannot be used with `key_labels`: set only one";
            clustering.refuse("exclude_labels", message);
            KeyLabels::All
        }
    };
    let is_enabled = clustering.flag("enabled").unwrap_or(!is_local);
    if is_enabled && is_local {
        clustering.refuse(
            "enabled",
            "a job with `own_node` cannot be shared: remove `enabled`",
        );
    }
    let (factor, replica_label) = replicas(&clustering, is_enabled);
    Clustering {
        is_enabled,
        key_labels: labels,
        factor,
        replica_label,
    }
}

/// How many nodes scrape a target, and the label that tells their series apart.
fn replicas(clustering: &Fields<'_>, is_enabled: bool) -> (u8, String) {
    let label = clustering.text("replica_label").unwrap_or_default();
    if ["__name__", "instance", "job"].contains(&label) {
        let message = format!("`replica_label`: {label:?} is reserved; choose another name");
        clustering.refuse("replica_label", message);
    }
    let given = clustering.count_from_1("replication_factor").unwrap_or(1);
    let Some(factor) = u8::try_from(given).ok().filter(|n| *n <= REPLICAS_MAX) else {
        let message = format!("`replication_factor` must be at most {REPLICAS_MAX}");
        clustering.refuse("replication_factor", message);
        return (1, label.to_owned());
    };
    if factor > 1 && !is_enabled {
        let message = "`replication_factor` has no effect with `enabled: false`: each node that \
                       has the job scrapes its targets";
        clustering.refuse("replication_factor", message);
    } else if factor > 1 && label.is_empty() {
        let message = "`replication_factor` above 1 needs `replica_label`: the name of the label \
                       that tells the series of the replicas apart, such as `replica`";
        clustering.refuse("replication_factor", message);
    }
    (factor, label.to_owned())
}
