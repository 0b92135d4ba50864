//! Checks that a chain has a policy in common if one of its authorities requires that.
//!
//! Source: RFC 5280, section 6.1, as updated by RFC 9618. Any policy is acceptable to a scraper, so
//! only the last level of the policy graph matters.

use super::schema::PolicyConstraints;
use std::collections::{BTreeMap, BTreeSet};

/// The encoded identifier `anyPolicy`, 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// What one certificate says about policies. Each policy is an encoded object identifier.
#[derive(Default)]
pub(super) struct Policies<'a> {
    pub(super) own: BTreeSet<&'a [u8]>,
    /// Maps a policy of the issuer to those of the subject.
    pub(super) mappings: BTreeMap<&'a [u8], Vec<&'a [u8]>>,
    pub(super) constraints: PolicyConstraints,
    pub(super) inhibit_any: Option<u64>,
    pub(super) is_self_issued: bool,
}

/// `chain` goes from the certificate below the trusted one down to the server's.
pub(super) fn are_valid<'a>(chain: impl ExactSizeIterator<Item = &'a Policies<'a>>) -> bool {
    let count = chain.len();
    // For how many more certificates no policy is needed, and mappings and `anyPolicy` work.
    let [mut optional, mut mapping, mut any] = [u64::MAX; 3];
    let mut expected = BTreeSet::from([ANY]);
    for (at, policies) in chain.enumerate() {
        let is_last = at + 1 == count;
        let allows_any = any > 0 || (policies.is_self_issued && !is_last);
        let mut valid = policies.own.clone();
        let has_any = valid.remove(ANY);
        if !expected.contains(ANY) {
            valid.retain(|policy| expected.contains(policy));
        }
        if has_any && allows_any {
            valid.append(&mut expected);
        }
        if is_last {
            let is_required = optional <= 1 || policies.constraints.require_explicit == Some(0);
            return !(is_required && valid.is_empty());
        }
        expected = valid.clone();
        expected.retain(|policy| !policies.mappings.contains_key(policy));
        for (from, to) in &policies.mappings {
            if *from == ANY || to.contains(&ANY) {
                return false;
            }
            if mapping > 0 && (valid.contains(from) || valid.contains(ANY)) {
                expected.extend(to);
            }
        }
        for (left, limit) in [
            (&mut optional, policies.constraints.require_explicit),
            (&mut mapping, policies.constraints.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            *left = left.saturating_sub(u64::from(!policies.is_self_issued));
            *left = (*left).min(limit.unwrap_or(u64::MAX));
        }
    }
    true
}
