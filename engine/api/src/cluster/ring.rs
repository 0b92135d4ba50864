//! Renders the cluster's members as the JSON of Grafana Agent's `/debug/ring`.
//!
//! Source: grafana/dskit ring/http.go, which Grafana Agent serves at that path. The token lists are
//! empty because no other program could use our tokens; use `/api/v1/cluster/owner` to look up
//! owners.

use super::{ClusterView, MemberState, MemberView};
use crate::json::timestamp;
use serde_json::{Value, json};

/// Lists the members in Grafana Agent's format.
pub(super) fn ring(view: &ClusterView) -> Value {
    let shards: Vec<Value> = view
        .members
        .iter()
        .map(|member| shard(member, view))
        .collect();
    json!({ "shards": shards, "now": timestamp(Some(view.now_ms)) })
}

fn shard(member: &MemberView, view: &ClusterView) -> Value {
    let heard_ms = match member.is_self {
        true => Some(view.now_ms),
        false => member.last_contact_ms,
    };
    json!({
        "id": member.name,
        "state": state(member.state),
        "address": member.gossip_address,
        "timestamp": timestamp(heard_ms),
        // Grafana Agent's value for an unknown registration time.
        "registered_timestamp": timestamp(None),
        "zone": member.zone,
        "tokens": [],
    })
}

fn state(state: MemberState) -> &'static str {
    match state {
        MemberState::Viewer => "JOINING",
        MemberState::Participant => "ACTIVE",
        MemberState::Draining => "LEAVING",
        MemberState::Terminating => "LEFT",
        MemberState::Suspect | MemberState::Dead => "UNHEALTHY",
    }
}
