//! Deprecated aliases that keep the names of release 0.1.0 working.

use crate::member::HeavyTarget;
use crate::node::{Node, Outbox};
use crate::now::Now;
use crate::placement_key::PlacementKey;
use crate::state::{DesiredState, State};

/// The former name of [`crate::placement_key`].
pub mod spot {
    pub use crate::placement_key::{REPLICAS_MAX, Replica};

    /// The former name of [`crate::PlacementKey`].
    #[deprecated = "renamed to PlacementKey"]
    pub type Spot = crate::PlacementKey;
}

pub(crate) mod state {
    /// The former name of [`crate::state::MemberVersion`].
    #[deprecated = "renamed to MemberVersion"]
    pub type Known = crate::state::MemberVersion;
}

pub(crate) mod store {
    /// The former name of [`crate::store::EntrySummary`].
    #[deprecated = "renamed to EntrySummary"]
    pub type Known = crate::store::EntrySummary;
}

/// The former name of [`DesiredState`].
#[deprecated = "renamed to DesiredState"]
pub type Wish = DesiredState;

impl HeavyTarget {
    /// The former name of [`Self::placement_key`].
    #[deprecated = "renamed to placement_key"]
    pub fn spot(&self) -> PlacementKey {
        self.placement_key()
    }
}

impl State {
    /// The former name of [`Self::set_desired`].
    #[deprecated = "renamed to set_desired"]
    pub fn wish(&mut self, desired: DesiredState, now: Now) {
        self.set_desired(desired, now);
    }
}

impl Node {
    /// The former name of [`Self::set_desired`].
    #[deprecated = "renamed to set_desired"]
    pub fn wish(&mut self, desired: DesiredState, now: Now, out: &mut Outbox) {
        self.set_desired(desired, now, out);
    }
}
