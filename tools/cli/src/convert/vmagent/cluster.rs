//! Converts vmagent's `-promscrape.cluster.*` flags to those of a cluster, and to `clustering`.

use super::flags::Flags;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, list, text, without_expansion};

/// The label that tells replicas apart until their series are sent.
const REPLICA_LABEL: &str = "ringscrape_replica";

pub(super) fn convert(config: &mut Mapping, flags: &mut Flags, report: &mut Report) {
    let mut take = |name: &str| flags.take(&format!("promscrape.cluster.{name}"));
    let mut count = |name: &str| match take(name).map(|value| value.parse::<u32>()) {
        Some(Ok(count)) => count,
        Some(Err(_)) => {
            report.not_converted(&format!("-promscrape.cluster.{name}"), "it is no number");
            1
        }
        None => 1,
    };
    let members = count("membersCount");
    let replicas = count("replicationFactor").min(members);
    let number = take("memberNum");
    let label = take("memberLabel");
    for unused in ["name", "memberURLTemplate"] {
        if take(unused).is_some() {
            report.not_needed(&format!("-promscrape.cluster.{unused}"));
        }
    }
    let key_labels = flags.take_array("promscrape.cluster.shardByLabels");
    if let Some(label) = &label {
        let number = without_expansion(number.as_deref().unwrap_or("0"));
        config.set_path(&["global", "external_labels", label], number);
    }
    if members < 2 {
        return;
    }
    report.run_flag("--cluster.enabled");
    report.run_flag("--cluster.join-addresses=ADDRESSES");
    report.run_flag("--cluster.key-file=KEY_FILE");
    report.note(
        "-promscrape.cluster.membersCount",
        "nodes split the targets by gossip, and not as vmagent does: replace all agents together, \
         and give each the --cluster.* flags, or it scrapes every target",
    );
    if label.is_some() {
        report.note(
            "-promscrape.cluster.memberLabel",
            "it is an external label, which differs from node to node: its value changes for the \
             targets that another node gets",
        );
    }
    let mut clustering = Mapping::default();
    clustering.append(
        "key_labels",
        key_labels.iter().map(|name| text(name)).collect(),
    );
    if replicas > 1 {
        clustering.set("replication_factor", text(&replicas.to_string()));
        clustering.set("replica_label", text(REPLICA_LABEL));
        // The replicas of vmagent have the same labels, and the receiver removes duplicates.
        let rule = Mapping::default()
            .with("action", text("labeldrop"))
            .with("regex", text(REPLICA_LABEL))
            .into_node();
        config.change_each("remote_write", |endpoint| {
            let rules = [
                vec![rule.clone()],
                endpoint.take_list("write_relabel_configs"),
            ];
            endpoint.set("write_relabel_configs", list(rules.concat()));
        });
    }
    if !clustering.entries().is_empty() {
        config.change_each("scrape_configs", |job| {
            job.set("clustering", clustering.clone().into_node());
        });
    }
}
