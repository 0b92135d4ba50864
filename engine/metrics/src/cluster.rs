//! Defines the state of a cluster as one node sees it, which `/metrics` and the API both report.

use serde::{Deserialize, Serialize};

/// The `data` field of the response to `/api/v1/cluster`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterView {
    /// Whether the node runs with `--cluster.enabled`.
    pub enabled: bool,
    /// The cluster's name (`--cluster.name`).
    pub name: String,
    /// The name of the responding node.
    pub this_node: String,
    /// The answering node's time, Unix ms.
    pub now_ms: i64,
    /// When the cluster was founded, or `None` if this node has not joined one yet.
    pub founded_ms: Option<i64>,
    /// A random hexadecimal id that distinguishes clusters founded at the same time.
    pub founder_id: String,
    /// Whether this node reaches fewer than half of the members seen in the last hour. It then
    /// keeps its targets, declares no node dead and agrees to no change.
    pub is_isolated: bool,
    /// Whether this node stalled for so long that others may have taken its targets. It then
    /// scrapes nothing until a peer responds.
    pub is_standing_still: bool,
    /// Whether this node has joined a cluster of the minimum size, or has given up waiting.
    pub is_ready: bool,
    /// A description of what this node is waiting for before it scrapes; empty if it is not
    /// waiting.
    pub waits_for: String,
    /// The number of members that this node waits for before it scrapes
    /// (`--cluster.wait-for-size`).
    pub minimum_size: u32,
    /// The cluster's members, sorted by name.
    pub members: Vec<MemberView>,
    /// The number of targets that this node has discovered.
    pub targets: u64,
    /// How many discovered targets have no owner.
    pub targets_unowned: u64,
    /// How many targets are unowned because no member has capacity for them.
    pub targets_refused: u64,
    /// How many targets are unowned, or owned by a member that does not respond to this node.
    pub targets_unscraped: u64,
    /// Ownership changes of the last hour, newest first.
    pub moves: Vec<MoveView>,
    /// Jobs whose settings differ between members.
    pub drift: Vec<DriftView>,
    /// Problems that occurred while querying other nodes.
    pub warnings: Vec<String>,
}

/// The state of a member. The names `viewer`, `participant` and `terminating` come from Grafana
/// Alloy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Owns no targets yet, because its service discovery has no results yet or the other members
    /// have not yet agreed that it joins.
    #[default]
    Viewer,
    /// Owns targets.
    Participant,
    /// Is giving up its targets, and owns them until a time that the members have agreed on.
    Draining,
    /// Owns no targets any more, because it is shutting down or was drained.
    Terminating,
    /// Does not answer, but is not yet declared dead.
    Suspect,
    /// Was declared dead; others own its targets.
    Dead,
}

impl MemberState {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Viewer,
        Self::Participant,
        Self::Draining,
        Self::Terminating,
        Self::Suspect,
        Self::Dead,
    ];

    /// Whether the member answers and has not left.
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Viewer | Self::Participant | Self::Draining)
    }

    /// The state's name, as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Participant => "participant",
            Self::Draining => "draining",
            Self::Terminating => "terminating",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        }
    }

    /// The closest of Grafana Alloy's three states, or `None` if Alloy would not list such a node.
    pub fn alloy(self) -> Option<&'static str> {
        match self {
            Self::Viewer => Some("viewer"),
            Self::Participant | Self::Suspect => Some("participant"),
            Self::Draining | Self::Terminating => Some("terminating"),
            Self::Dead => None,
        }
    }
}

/// A member as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberView {
    /// The member's name (`--cluster.node-name`).
    pub name: String,
    /// Whether this is the responding node.
    pub is_self: bool,
    /// The member's state.
    pub state: MemberState,
    /// The address on which the member accepts gossip packets (UDP) and streams (TCP).
    pub gossip_address: String,
    /// The address of the member's HTTP API.
    pub http_address: String,
    /// Increases with each restart, and whenever the member was wrongly declared dead.
    pub incarnation: u64,
    /// The member's zone (`--cluster.zone`).
    pub zone: String,
    /// The member's capacity relative to the others (`--cluster.weight`).
    pub weight: u32,
    /// The most samples per second that the member is willing to scrape
    /// (`--cluster.samples-per-second-max`).
    pub samples_per_second_max: Option<u32>,
    /// The number of expensive targets whose cost the member reports to the cluster, so that the
    /// cost is considered when they are assigned to nodes.
    pub heavy_targets: u64,
    /// The version of the program, followed by `+` and its revision if that is known.
    pub software: String,
    /// The fraction of the hash ring that the member owns, 0 to 1.
    pub ring_share: f64,
    /// How many of the targets that this node has discovered are owned by the member.
    pub targets: u64,
    /// The rate at which the member writes samples to its WAL; `None` if it was not
    /// asked or did not respond.
    pub samples_per_second: Option<f64>,
    /// The member's next scheduled change, such as joining or leaving.
    pub next_change: Option<NextChange>,
    /// When this node last heard from the member.
    pub last_contact_ms: Option<i64>,
    /// The member's clock minus this node's clock, in ms; `None` if not measured.
    pub clock_skew_ms: Option<i64>,
    /// The time from which the member counts as dead, in Unix ms.
    pub dead_since_ms: Option<i64>,
    /// The node that declared the member dead.
    pub accused_by: String,
}

/// A planned change of one member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextChange {
    /// The change applies to scrapes scheduled at or after this time, in Unix ms.
    pub at_ms: i64,
    /// What changes: `join`, `leave`, `weight`, `jobs` or `heavy` (the costs of expensive targets),
    /// joined by `, `.
    pub what: String,
    /// Whether all members have confirmed the change in time. Otherwise it does not take effect.
    pub is_agreed: bool,
}

/// A membership change and the targets that it moved.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveView {
    /// The change applied to scrapes scheduled at or after this time, in Unix ms.
    pub at_ms: i64,
    /// The causes: `join`, `leave`, `crash`, `weight`, `jobs` or `heavy` (the costs of expensive
    /// targets changed), joined by `, `.
    pub cause: String,
    /// The nodes that changed.
    pub nodes: Vec<String>,
    /// How many targets changed owner.
    pub targets: u64,
    /// The moved targets per pair of old and new owner, largest count first.
    pub flows: Vec<Flow>,
}

/// Targets that go from one node to another.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Flow {
    /// The previous owner, or `None` if the targets had none.
    pub from: Option<String>,
    /// The new owner, or `None` if the targets now have none.
    pub to: Option<String>,
    /// The number of targets.
    pub targets: u64,
}

/// A job whose settings differ between members.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DriftView {
    /// The job's name, or its hexadecimal id if this node does not have the job.
    pub job: String,
    /// The versions of the job's settings, starting with the one that the cluster has agreed on.
    /// Members with another version own none of the job's targets.
    pub versions: Vec<DriftVersion>,
}

/// A group of members that have the same settings for a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DriftVersion {
    /// Hexadecimal hash of the settings; empty if these members do not have the job.
    pub config_hash: String,
    /// Whether this is the version that the cluster has agreed on.
    pub is_in_force: bool,
    /// The members that have this version.
    pub nodes: Vec<String>,
}
