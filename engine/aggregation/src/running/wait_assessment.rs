//! Decides how long to wait for a target's snapshot when no peer has offered one, and whether the
//! target is new.
//!
//! If a target comes without a handover within 5 minutes of a crash, none of its series counts as
//! new for 5 minutes. A target that was handed to a third node, which has not discovered it, counts
//! twice for 15 s.

use crate::inquiry::TargetResponse;

/// How long it takes to notice that a node has stopped, or that a target has been added.
pub(super) const DETECTION_DELAY_MS: i64 = 1_500;

/// The facts about one inquiry and its responses that apply to all targets in it.
#[derive(Debug)]
pub(super) struct InquiryRound {
    pub(super) now_ms: i64,
    pub(super) has_responses: bool,
    /// Whether any peer has not responded.
    pub(super) has_silent_peers: bool,
    /// Whether all peers that have not responded are in `Takeovers::stopped`.
    pub(super) have_silent_peers_stopped: bool,
    /// Whether the nodes are returning after all have stopped.
    pub(super) is_resuming: bool,
    /// Whether any of the nodes that stopped last has not returned yet.
    pub(super) has_missing_nodes: bool,
    /// Whether this node knows that some node has recently lost the state of its inputs.
    pub(super) knows_of_loss: bool,
    /// Whether a peer has reported such a loss.
    pub(super) peer_knows_of_loss: bool,
    pub(super) peer_has_other_jobs: bool,
}

/// What the peers' responses so far imply for one target whose snapshot is missing.
#[derive(Debug, Default)]
pub(super) struct WaitAssessment {
    /// Since when all peers have been responding that they have no snapshot.
    denied_since_ms: Option<i64>,
    /// Whether a snapshot is unlikely to come: no peer offered one in the last round, and none is
    /// about to return. It stays false while the target would be new except that a peer has not
    /// responded.
    is_snapshot_unlikely: bool,
    /// Whether peers have discovered the target too, and none that has responded may have owned it.
    seems_new: bool,
    /// Whether the target counts as new if the wait ends now. The nodes in `Takeovers::stopped`
    /// need not respond for that, since they have state only if a handover has failed.
    is_new_target: bool,
    /// Whether the last responses say that another node may have had state for the target that it
    /// cannot provide.
    is_state_lost: bool,
}

impl WaitAssessment {
    pub(super) fn is_snapshot_unlikely(&self) -> bool {
        self.is_snapshot_unlikely
    }

    pub(super) fn is_new_target(&self) -> bool {
        self.is_new_target
    }

    pub(super) fn is_state_lost(&self) -> bool {
        self.is_state_lost
    }

    /// Updates the assessment with responses that contain no usable snapshot. Returns whether to
    /// stop waiting.
    pub(super) fn update(
        &mut self,
        round: &InquiryRound,
        findings: &[&TargetResponse],
        is_promised: bool,
    ) -> bool {
        let is_deferred = findings
            .iter()
            .any(|finding| matches!(finding, TargetResponse::Later));
        let is_lost = round.peer_knows_of_loss
            || findings.iter().any(|finding| {
                matches!(
                    finding,
                    TargetResponse::Outdated | TargetResponse::Inputs(_)
                )
            });
        self.is_state_lost = is_lost;
        let is_confirmed = !round.is_resuming && !is_deferred && !findings.is_empty();
        self.seems_new = !is_lost && !is_deferred && (self.seems_new || is_confirmed);
        self.is_new_target =
            !is_lost && (self.is_new_target || is_confirmed && round.have_silent_peers_stopped);

        let may_be_new = !round.knows_of_loss && !round.peer_knows_of_loss;
        let may_come = round.is_resuming || is_promised;
        self.is_snapshot_unlikely =
            !(is_deferred || may_come || may_be_new && round.has_silent_peers);

        let exists = !round.has_responses || self.seems_new || !findings.is_empty();
        // A peer cannot discover a target with new labels until it has loaded the same jobs.
        let awaits_jobs = round.peer_has_other_jobs && may_be_new && !exists && !is_promised;
        // Waiting delays all results, so do not wait for peers that have announced their stop: they
        // have state only if a handover has failed.
        let awaits_silent =
            round.has_silent_peers && (may_come || !round.have_silent_peers_stopped);
        if is_deferred || round.has_missing_nodes || awaits_silent || awaits_jobs {
            self.denied_since_ms = None;
            return false;
        }
        let is_over = (is_lost || exists) && !may_come
            || round.now_ms - *self.denied_since_ms.get_or_insert(round.now_ms)
                >= DETECTION_DELAY_MS;
        self.is_new_target |= is_over && exists && !is_lost;
        is_over
    }
}
