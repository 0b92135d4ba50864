//! Writes the cluster metrics from this node's view of the cluster and its gossip counters.

use crate::gossip::StreamCounters;
use ringscrape_cluster::node::Counters;
use ringscrape_metrics::Exposition;
use ringscrape_metrics::cluster::{ClusterView, MemberState};
use ringscrape_metrics::table::*;
use std::collections::BTreeMap;

/// The inputs of the cluster metrics.
#[derive(Debug)]
pub(super) struct ClusterStats {
    pub(super) view: ClusterView,
    /// Targets moved since the start, by cause.
    pub(super) moved: BTreeMap<String, u64>,
    pub(super) packets: Counters,
    pub(super) streams: StreamCounters,
    /// Counts of this node's stalls and of the times it was declared dead.
    pub(super) events: EventCounts,
}

/// Events of this node since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EventCounts {
    /// How often the process was paused for longer than the failure detection time.
    pub(super) stalls: u64,
    /// How often other nodes declared this node dead.
    pub(super) times_declared_dead: u64,
}

/// Adds the cluster metrics to the exposition.
pub(super) fn render(out: &mut Exposition, stats: &ClusterStats) {
    let view = &stats.view;
    let name = [("cluster_name", view.name.as_str())];
    let own = view.members.iter().find(|member| member.is_self);
    let own_state = own.map_or(MemberState::Viewer, |view| view.state);
    let labels = [name[0], ("state", own_state.as_str())];
    out.sample(&CLUSTER_INFO, &labels, 1.0);
    let members = || view.members.iter();
    for state in MemberState::ALL {
        let labels = [name[0], ("state", state.as_str())];
        let count = members().filter(|member| member.state == state).count();
        out.sample(&CLUSTER_PEERS, &labels, count as f64);
    }
    let alive = members().filter(|member| member.state.is_alive()).count();
    out.sample(&CLUSTER_ALIVE, &name, alive as f64);
    out.sample(&CLUSTER_READY, &name, view.is_ready.into());
    out.sample(&CLUSTER_MINIMUM, &name, f64::from(view.minimum_size));
    let packets = &stats.packets;
    let streams = &stats.streams;
    for (metric, value) in [
        (&CLUSTER_RX_PACKETS, packets.datagrams_received),
        (&CLUSTER_TX_PACKETS, packets.datagrams_sent),
        (&CLUSTER_TX_FAILED, streams.datagrams_unsent),
        (&CLUSTER_RX_BYTES, packets.bytes_received),
        (&CLUSTER_TX_BYTES, packets.bytes_sent),
        (&CLUSTER_STREAMS, streams.open),
        (&CLUSTER_OWNED, own.map_or(0, |view| view.targets)),
        (&CLUSTER_UNSCRAPED, view.targets_unscraped),
        (&CLUSTER_UNOWNED, view.targets_unowned),
        (&CLUSTER_ISOLATED, view.is_isolated.into()),
        (&CLUSTER_STANDING_STILL, view.is_standing_still.into()),
        (&CLUSTER_STANDSTILLS, stats.events.stalls),
        (&CLUSTER_DEATHS, stats.events.times_declared_dead),
        (&CLUSTER_JOINS_FAILED, streams.join_rounds_failed),
        (&CLUSTER_DRIFT, view.drift.len() as u64),
        (&CLUSTER_HEAVY, own.map_or(0, |view| view.heavy_targets)),
    ] {
        out.sample(metric, &[], value as f64);
    }
    let refused = view.targets_refused as f64;
    out.sample(&CLUSTER_REFUSED_TARGETS, &[("cause", "budget")], refused);
    let share = own.map_or(0.0, |view| view.ring_share);
    out.sample(&CLUSTER_SHARE, &[], share);
    for (cause, targets) in &stats.moved {
        out.sample(&CLUSTER_MOVED, &[("cause", cause)], *targets as f64);
    }
    for (cause, count) in packets.refusals() {
        out.sample(&CLUSTER_REFUSED, &[("cause", cause.name())], count as f64);
    }
    for (result, count) in [
        ("done", packets.exchanges_done),
        ("failed", streams.failed),
        ("turned_away", streams.turned_away),
    ] {
        out.sample(&CLUSTER_EXCHANGES, &[("result", result)], count as f64);
    }
    for member in members().filter(|member| !member.is_self) {
        let node = [("node", member.name.as_str())];
        if let Some(skew_ms) = member.clock_skew_ms {
            out.sample(&CLUSTER_SKEW, &node, skew_ms as f64 / 1e3);
        }
        // Do not report when a node that is gone was last heard from: that age would rise for ever.
        let is_expected = member.state.is_alive() || member.state == MemberState::Suspect;
        if let Some(contact_ms) = member.last_contact_ms.filter(|_| is_expected) {
            let age_ms = view.now_ms.saturating_sub(contact_ms).max(0);
            out.sample(&CLUSTER_CONTACT, &node, age_ms as f64 / 1e3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_of_four_members() {
        let page = include_str!("../../api/src/cluster/tests/cluster.json");
        let mut page: serde_json::Value = serde_json::from_str(page).unwrap();
        let view = serde_json::from_value(page["data"].take()).unwrap();
        let mut packets = Counters::default();
        packets.datagrams_sent = 5;
        packets.exchanges_done = 3;
        let stats = ClusterStats {
            view,
            moved: [("crash".to_owned(), 7)].into(),
            packets,
            streams: StreamCounters {
                failed: 2,
                ..StreamCounters::default()
            },
            events: EventCounts {
                times_declared_dead: 1,
                ..EventCounts::default()
            },
        };
        let mut out = Exposition::new();
        render(&mut out, &stats);
        let text = out.into_text();
        for line in [
            "cluster_node_info{cluster_name=\"blue\",state=\"draining\"} 1",
            "cluster_node_peers{cluster_name=\"blue\",state=\"dead\"} 1",
            "cluster_node_peers{cluster_name=\"blue\",state=\"suspect\"} 0",
            "cluster_node_gossip_alive_peers{cluster_name=\"blue\"} 3",
            "cluster_ready_for_traffic{cluster_name=\"blue\"} 1",
            "cluster_minimum_size{cluster_name=\"blue\"} 2",
            "cluster_transport_tx_packets_total 5",
            "ringscrape_cluster_owned_targets 1",
            "ringscrape_cluster_unowned_targets 0",
            "ringscrape_cluster_refused_targets{cause=\"budget\"} 0",
            "ringscrape_cluster_heavy_targets 0",
            "ringscrape_cluster_targets_moved_total{cause=\"crash\"} 7",
            "ringscrape_cluster_deaths_total 1",
            "ringscrape_cluster_packets_refused_total{cause=\"forged\"} 0",
            "ringscrape_cluster_streams_total{result=\"done\"} 3",
            "ringscrape_cluster_streams_total{result=\"failed\"} 2",
            "ringscrape_cluster_clock_skew_seconds{node=\"b\"} -0.012",
            "ringscrape_cluster_last_contact_seconds{node=\"c\"} 0.25",
            "ringscrape_cluster_drifted_jobs 1",
        ] {
            assert!(
                text.lines().any(|have| have == line),
                "{line} is not in\n{text}"
            );
        }
        assert!(
            !text.contains("last_contact_seconds{node=\"d\"}"),
            "d is dead"
        );
        // The samples of each metric family are written together, so each HELP line appears once.
        let heads: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("# HELP"))
            .collect();
        let unique: std::collections::BTreeSet<_> = heads.iter().collect();
        assert_eq!(unique.len(), heads.len());
    }
}
