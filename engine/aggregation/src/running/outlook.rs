//! Decides how long to wait for inputs that no node has offered, and whether their target is new.

use crate::inquiry::Finding;

/// How long it takes to notice that a node has stopped, or that a target has been added.
pub(super) const NOTICE_MS: i64 = 1_500;

/// What holds for all targets of one question.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) now_ms: i64,
    pub(super) has_answers: bool,
    /// Whether any node has not answered, and whether all such are in `Takeovers::stopped`.
    pub(super) has_silent: bool,
    pub(super) have_silent_stopped: bool,
    /// Whether the nodes are returning after all have stopped, and whether any is not back.
    pub(super) is_resuming: bool,
    pub(super) lacks_nodes: bool,
    /// Whether this node knows that some inputs were lost lately, and whether another does.
    pub(super) knows_of_loss: bool,
    pub(super) peer_knows_of_loss: bool,
    pub(super) peer_has_other_jobs: bool,
}

/// What the answers so far say of one target.
#[derive(Debug, Default)]
pub(super) struct Outlook {
    /// Since when all nodes have said that they lack the inputs.
    denied_ms: Option<i64>,
    /// Whether inputs are unlikely to come: no node offered them in the last round, and none is
    /// about to return. It stays false while only a silent node keeps the target from being new.
    is_unlikely: bool,
    /// Whether other nodes have found it, and none that has answered may have had it.
    seems_new: bool,
    /// Whether the target counts as new if the wait ends now. The nodes in `Takeovers::stopped`
    /// need not answer for that, since they have inputs only if a handover has failed.
    is_unknown: bool,
    /// Whether the last answers say that another node may have had inputs that it cannot give.
    is_lost: bool,
}

impl Outlook {
    pub(super) fn is_unlikely(&self) -> bool {
        self.is_unlikely
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Takes findings that have no usable inputs. Returns whether to stop waiting.
    pub(super) fn hear(&mut self, round: &Round, findings: &[&Finding], is_promised: bool) -> bool {
        let is_put_off = findings.iter().any(|one| matches!(one, Finding::Later));
        let is_lost = round.peer_knows_of_loss
            || (findings.iter()).any(|one| matches!(one, Finding::Outdated | Finding::Inputs(_)));
        self.is_lost = is_lost;
        let is_confirmed = !round.is_resuming && !is_put_off && !findings.is_empty();
        self.seems_new = !is_lost && !is_put_off && (self.seems_new || is_confirmed);
        self.is_unknown =
            !is_lost && (self.is_unknown || is_confirmed && round.have_silent_stopped);

        let may_be_new = !round.knows_of_loss && !round.peer_knows_of_loss;
        let may_come = round.is_resuming || is_promised;
        self.is_unlikely = !(is_put_off || may_come || may_be_new && round.has_silent);

        let exists = !round.has_answers || self.seems_new || !findings.is_empty();
        // A node cannot find a target with new labels until it has the same jobs.
        let awaits_jobs = round.peer_has_other_jobs && may_be_new && !exists && !is_promised;
        // All results wait meanwhile, which is not worth it for the chance of a failed handover.
        let awaits_silent = round.has_silent && (may_come || !round.have_silent_stopped);
        if is_put_off || round.lacks_nodes || awaits_silent || awaits_jobs {
            self.denied_ms = None;
            return false;
        }
        let is_over = (is_lost || exists) && !may_come
            || round.now_ms - *self.denied_ms.get_or_insert(round.now_ms) >= NOTICE_MS;
        self.is_unknown |= is_over && exists && !is_lost;
        is_over
    }
}
