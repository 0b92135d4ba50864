//! Defines the state of a cluster as one node sees it, which `/metrics` and the API both report.

use serde::{Deserialize, Serialize};

/// `data` of `/api/v1/cluster`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterView {
    /// Whether the node runs with `--cluster.enabled`.
    pub enabled: bool,
    /// `--cluster.name`.
    pub name: String,
    /// The name of the responding node.
    pub this_node: String,
    /// The answering node's time, Unix ms.
    pub now_ms: i64,
    /// When the cluster was founded; `None`: not joined yet.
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
    /// `--cluster.wait-for-size`.
    pub minimum_size: u32,
    /// The cluster's members, sorted by name.
    pub members: Vec<MemberView>,
    /// Targets that this node's discovery knows.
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

/// The state of a member. The names `viewer`, `participant` and `terminating` come from Alloy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Owns no targets yet, because discovery has no results or its join is not agreed.
    #[default]
    Viewer,
    /// Owns targets.
    Participant,
    /// Owns targets until an agreed time.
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

    /// The nearest of Alloy's three states; `None`: Alloy does not list such a node.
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
    /// `--cluster.node-name`.
    pub name: String,
    /// Whether this is the responding node.
    pub is_self: bool,
    /// The member's state.
    pub state: MemberState,
    /// The address on which it accepts gossip packets and streams.
    pub gossip_address: String,
    /// The address of its HTTP API.
    pub http_address: String,
    /// Increases with each restart, and whenever the member was wrongly declared dead.
    pub incarnation: u64,
    /// `--cluster.zone`.
    pub zone: String,
    /// `--cluster.weight`.
    pub weight: u32,
    /// `--cluster.samples-per-second-max`.
    pub samples_per_second_max: Option<u32>,
    /// The number of expensive targets whose cost it reports to the cluster.
    pub heavy_targets: u64,
    /// The version of the program.
    pub software: String,
    /// The fraction of the hash ring that it owns, 0 to 1.
    pub ring_share: f64,
    /// How many of the targets discovered by this node it owns.
    pub targets: u64,
    /// The rate at which it logs samples; `None` if it was not asked or did not answer.
    pub samples_per_second: Option<f64>,
    /// The change that it plans.
    pub next_change: Option<NextChange>,
    /// When this node last heard from it.
    pub last_contact_ms: Option<i64>,
    /// Its measured clock minus this node's; `None` if not measured.
    pub clock_skew_ms: Option<i64>,
    /// The time from which it counts as dead, Unix ms.
    pub dead_since_ms: Option<i64>,
    /// The node that declared it dead.
    pub accused_by: String,
}

/// A planned change of one member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextChange {
    /// The slot time from which the change applies, Unix ms.
    pub at_ms: i64,
    /// `join`, `leave`, `weight`, `jobs` or `heavy`, joined by `, `.
    pub what: String,
    /// Whether all members have confirmed it in time; otherwise it does not take effect.
    pub is_agreed: bool,
}

/// A membership change and the targets that it moved.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveView {
    /// The slot time from which the change applied, Unix ms.
    pub at_ms: i64,
    /// `join`, `leave`, `crash`, `weight`, `jobs` or `heavy`, joined by `, `.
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
    /// Owner before; `None`: nobody.
    pub from: Option<String>,
    /// Owner after; `None`: nobody.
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
    /// The versions of the job's settings, the one in force first. Members with another version own
    /// none of the job's targets.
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
