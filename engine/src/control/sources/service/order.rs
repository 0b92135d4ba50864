//! Orders the updates from a store's watch and its periodic listings by revision, so that an older
//! state never replaces a newer one.

/// The latest revisions of the configuration store, as seen by its watch and by its periodic
/// listings of all configurations.
#[derive(Debug, Default)]
pub(super) struct RevisionOrder {
    /// The last revision that the store's watch reported. It falls only if the store is reset.
    watch_revision: Option<u64>,
    /// The revision of the last periodic listing of all configurations. Listings do not overlap, so
    /// it falls only if the store is reset.
    listing_revision: Option<u64>,
}

/// What to do with the result of listing all stored configurations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingAction {
    /// Apply the listing, which is newer than the current state.
    Apply,
    /// The store was reset: go back to the watch's state.
    RevertToWatch,
    /// Ignore the listing, which is no newer than the current state.
    Ignore,
}

impl RevisionOrder {
    /// Whether to apply a change that the watch reports: yes, unless a listing has shown a higher
    /// revision. An equal revision is applied, because the store that is replicated by gossip can
    /// change without raising its highest revision.
    pub(super) fn accepts_change(&mut self, revision: u64) -> bool {
        let is_reset = self
            .watch_revision
            .is_some_and(|watched| revision < watched);
        self.watch_revision = Some(revision);
        if is_reset {
            self.listing_revision = None;
        }
        self.listing_revision
            .is_none_or(|listed| listed <= revision)
    }

    /// Decides what to do with a listing of all configurations that was taken at `revision`.
    /// `in_force` is the revision currently applied.
    pub(super) fn judge_listing(&mut self, revision: u64, in_force: u64) -> ListingAction {
        if self
            .listing_revision
            .is_some_and(|listed| revision < listed)
        {
            self.listing_revision = None;
            return ListingAction::RevertToWatch;
        }
        self.listing_revision = Some(revision);
        match revision > in_force {
            true => ListingAction::Apply,
            false => ListingAction::Ignore,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_listing_that_a_change_has_overtaken_is_not_taken() {
        // In the gossip store, a change can leave the highest revision as it was.
        let mut order = RevisionOrder::default();
        assert!(order.accepts_change(100));
        assert_eq!(order.judge_listing(100, 100), ListingAction::Ignore);
        assert!(order.accepts_change(100));
    }

    #[test]
    fn a_change_that_a_listing_is_ahead_of_is_not_taken() {
        let mut order = RevisionOrder::default();
        assert!(order.accepts_change(0));
        assert_eq!(
            order.judge_listing(7, 0),
            ListingAction::Apply,
            "the first of all"
        );
        assert_eq!(
            [5, 6, 7, 8].map(|watched| order.accepts_change(watched)),
            [false, false, true, true]
        );
    }

    #[test]
    fn a_store_that_begins_anew_is_followed() {
        let mut order = RevisionOrder::default();
        order.accepts_change(50);
        order.judge_listing(100, 50);
        // A reset that the watch notices.
        assert!(order.accepts_change(3));
        assert!(order.accepts_change(4));
        assert_eq!(order.judge_listing(5, 4), ListingAction::Apply);
        // A reset that only a listing reveals: the watch's revision has not fallen.
        assert_eq!(order.judge_listing(100, 5), ListingAction::Apply);
        assert!(!order.accepts_change(60));
        assert_eq!(order.judge_listing(60, 100), ListingAction::RevertToWatch);
        assert!(order.accepts_change(61));
    }

    /// One event in the property test.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        /// The store changes, and its revision rises by this much.
        Change(u64),
        Reset,
        /// The watch reports this many changes at once.
        Watch(usize),
        /// The store takes the snapshot for a listing.
        Read,
        /// The listing whose snapshot was taken earlier arrives at the node.
        Arrive,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => (0..3_u64).prop_map(Step::Change),
            1 => Just(Step::Reset),
            4 => (1..4_usize).prop_map(Step::Watch),
            3 => Just(Step::Read),
            3 => Just(Step::Arrive),
        ];
        prop::collection::vec(step, 1..60)
    }

    /// A model of a store's revision history. The `usize` fields are indexes into `revisions`.
    struct Model {
        order: RevisionOrder,
        revisions: Vec<u64>,
        watched: usize,
        /// The index of the oldest revision that the watch can still report.
        published: usize,
        read: Option<usize>,
        in_force: usize,
    }

    impl Model {
        fn publish(&mut self, state: usize) {
            self.watched = state;
            if self.order.accepts_change(self.revisions[state]) {
                self.in_force = state;
            }
        }

        fn arrive(&mut self) {
            let Some(state) = self.read.take() else {
                return;
            };
            let in_force = self.revisions[self.in_force];
            match self.order.judge_listing(self.revisions[state], in_force) {
                ListingAction::Apply => self.in_force = state,
                ListingAction::RevertToWatch => self.in_force = self.watched,
                ListingAction::Ignore => {}
            }
        }
    }

    /// Runs the steps against a model of the store. With `has_server`, the model is a central
    /// store: each change has its own revision, and a listing may be ahead of the watch. Otherwise
    /// it is the store replicated by gossip: changes may share a revision, and the watch never lags
    /// behind a listing.
    fn follow(steps: &[Step], has_server: bool, is_reset: bool) -> Result<(), TestCaseError> {
        let mut model = Model {
            order: RevisionOrder::default(),
            revisions: vec![0],
            watched: 0,
            published: 0,
            read: None,
            in_force: 0,
        };
        let mut reset_at = 0;
        for step in steps {
            let before = model.in_force;
            let newest = model.revisions.len() - 1;
            match *step {
                Step::Change(by) => {
                    let by = if has_server { by + 1 } else { by };
                    model.revisions.push(model.revisions[newest] + by);
                }
                Step::Reset if is_reset => {
                    model.revisions.push(0);
                    reset_at = newest + 1;
                }
                Step::Reset => {}
                Step::Watch(more) => {
                    let state = (model.watched + more).max(model.published);
                    model.publish(state.min(newest));
                }
                Step::Read if model.read.is_none() => {
                    model.read = Some(newest);
                    if !has_server {
                        model.published = newest;
                    }
                }
                Step::Read => {}
                Step::Arrive => model.arrive(),
            }
            if reset_at == 0 {
                prop_assert!(
                    model.in_force >= before,
                    "{} after {before}",
                    model.in_force
                );
            }
        }
        // Once the watch has caught up, at most two more listings make the state current.
        let newest = model.revisions.len() - 1;
        model.publish(newest);
        for _ in 0..3 {
            model.arrive();
            model.read = Some(newest);
        }
        prop_assert_eq!(model.in_force, newest);
        Ok(())
    }

    proptest! {
        #[test]
        fn what_is_in_force_never_becomes_older(steps in steps(), has_server: bool) {
            follow(&steps, has_server, false)?;
        }

        #[test]
        fn after_a_new_beginning_it_becomes_the_newest(steps in steps()) {
            follow(&steps, true, true)?;
        }
    }
}
