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
    /// The node that answers.
    pub this_node: String,
    /// The answering node's time, Unix ms.
    pub now_ms: i64,
    /// When the cluster was founded; `None`: not joined yet.
    pub founded_ms: Option<i64>,
    /// Random number that tells founders of one moment apart, in hexadecimal.
    pub founder_id: String,
    /// This node sees less than half of the members of the last hour: it keeps its share, accuses
    /// nobody and agrees to no change.
    pub is_isolated: bool,
    /// This node stood still for so long that others may have its targets: it scrapes nothing
    /// until a peer answers.
    pub is_standing_still: bool,
    /// Whether it may scrape: a cluster is found and has the size waited for, or waiting is over.
    pub is_ready: bool,
    /// What this node waits for before it scrapes, in words; empty: nothing.
    pub waits_for: String,
    /// `--cluster.wait-for-size`.
    pub minimum_size: u32,
    /// Sorted by name.
    pub members: Vec<MemberView>,
    /// Targets that this node's discovery knows.
    pub targets: u64,
    /// Of these, how many nobody scrapes.
    pub targets_unowned: u64,
    /// Of those, how many because no member has room for them.
    pub targets_refused: u64,
    /// The unowned targets, and those whose owner does not answer this node.
    pub targets_unscraped: u64,
    /// Changes of the last hour, newest first.
    pub moves: Vec<MoveView>,
    /// Jobs whose settings differ between members.
    pub drift: Vec<DriftView>,
    /// What went wrong while other nodes were asked.
    pub warnings: Vec<String>,
}

/// What a member is doing; the first, second and fourth word are Alloy's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Member, and owns nothing yet: discovery has not answered, or its join is not agreed.
    #[default]
    Viewer,
    /// Owns targets.
    Participant,
    /// Owns targets until an agreed time.
    Draining,
    /// Owns nothing any more; it is going, or was drained.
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

    /// As in JSON.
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
    /// The node that answers.
    pub is_self: bool,
    /// What it is doing.
    pub state: MemberState,
    /// Where it takes gossip and streams.
    pub gossip_address: String,
    /// Where its API is.
    pub http_address: String,
    /// Rises with each start, and when the member was wrongly declared dead.
    pub incarnation: u64,
    /// `--cluster.zone`.
    pub zone: String,
    /// `--cluster.weight`.
    pub weight: u32,
    /// `--cluster.samples-per-second-max`.
    pub samples_per_second_max: Option<u32>,
    /// The number of heavy targets that it publishes.
    pub heavy_targets: u64,
    /// The version of the program.
    pub software: String,
    /// Which part of the ring is its own, 0 to 1.
    pub ring_share: f64,
    /// Targets that it owns, of those that this node's discovery knows.
    pub targets: u64,
    /// What it logs; `None`: not asked, or it did not answer.
    pub samples_per_second: Option<f64>,
    /// The change that it plans.
    pub next_change: Option<NextChange>,
    /// When this node last heard from it.
    pub last_contact_ms: Option<i64>,
    /// Its clock less this node's, as measured; `None`: not measured.
    pub clock_skew_ms: Option<i64>,
    /// Since when it is dead.
    pub dead_since_ms: Option<i64>,
    /// The node that declared it dead.
    pub accused_by: String,
}

/// A planned change of one member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextChange {
    /// The first slot time that it holds for.
    pub at_ms: i64,
    /// `join`, `leave`, `weight`, `jobs` or `heavy`, joined by `, `.
    pub what: String,
    /// Whether all members have confirmed it in time; otherwise it does not take effect.
    pub is_agreed: bool,
}

/// A change of who is active, and what it moved.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveView {
    /// From which slot time on.
    pub at_ms: i64,
    /// `join`, `leave`, `crash`, `weight`, `jobs` or `heavy`, joined by `, `.
    pub cause: String,
    /// The nodes that changed.
    pub nodes: Vec<String>,
    /// Targets with another owner than before.
    pub targets: u64,
    /// The same by both owners, most first.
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
    /// Its name; its number in hexadecimal if this node does not have the job.
    pub job: String,
    /// The settings in use, by most members; the others own nothing of the job.
    pub versions: Vec<DriftVersion>,
}

/// Members with equal settings of a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DriftVersion {
    /// Hash of the settings, in hexadecimal; empty: they do not have the job.
    pub config_hash: String,
    /// Whether these are the settings that count.
    pub is_in_force: bool,
    /// Who has them.
    pub nodes: Vec<String>,
}
