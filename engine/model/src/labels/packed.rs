//! An immutable, sorted label set packed into one allocation.
//!
//! Each of up to a million targets has two label sets. Allocating every name and value separately
//! would dominate their memory use.

use once_cell::race::OnceBox;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use triomphe::ThinArc;

/// Terminates each name and value. This byte never occurs in UTF-8.
const END: u8 = 0xff;

type Pair = (Box<str>, Box<str>);

/// An immutable label set, sorted by name, with unique names and no empty values. Clones share
/// memory.
#[derive(Clone)]
pub struct Labels(ThinArc<Pairs, u8>);

/// The labels as separately allocated name-value pairs, created on the first call of `as_slice`.
type Pairs = OnceBox<Box<[Pair]>>;

impl Default for Labels {
    fn default() -> Self {
        Self::of_bytes(&[])
    }
}

impl Labels {
    /// Builds a set from unsorted pairs and drops empty values. For a repeated name the last value
    /// wins.
    pub fn from_pairs<N: Into<Box<str>>, V: Into<Box<str>>>(
        pairs: impl IntoIterator<Item = (N, V)>,
    ) -> Self {
        Self::from_boxed(
            &mut pairs
                .into_iter()
                .map(|(name, value)| (name.into(), value.into())),
        )
    }

    fn from_boxed(pairs: &mut dyn Iterator<Item = Pair>) -> Self {
        let mut map = BTreeMap::new();
        map.extend(pairs);
        let pairs = map.iter().map(|(name, value)| (&**name, &**value));
        Self::from_sorted(pairs.filter(|(_, value)| !value.is_empty()))
    }

    pub(super) fn from_sorted<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> Self {
        let texts = pairs.flat_map(<[&str; 2]>::from);
        let mut bytes = Vec::with_capacity(texts.clone().map(|text| text.len() + 1).sum());
        for text in texts {
            bytes.extend_from_slice(text.as_bytes());
            bytes.push(END);
        }
        Self::of_bytes(&bytes)
    }

    fn of_bytes(bytes: &[u8]) -> Self {
        Self(ThinArc::from_header_and_slice(Pairs::new(), bytes))
    }

    /// The value of `name`, or `""` if it is absent: in Prometheus' model the two are the same.
    pub fn get(&self, name: &str) -> &str {
        let mut texts = self.texts();
        let mut pairs = std::iter::from_fn(|| texts.next().zip(texts.next()));
        let found = pairs.find(|(have, _)| *have == name);
        found.map_or("", |(_, value)| value)
    }

    /// Each name and then its value, and at the end an empty text.
    fn texts(&self) -> impl Iterator<Item = &str> {
        let texts = self.0.slice.split(|byte| *byte == END);
        // SAFETY: `from_sorted` has put a whole `str` before each `END`, and nothing else.
        texts.map(|text| unsafe { str::from_utf8_unchecked(text) })
    }

    /// Name and value pairs, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        let mut texts = self.texts();
        let mut text = move || texts.next().unwrap_or_default();
        (0..self.len()).map(move |_| (text(), text()))
    }

    /// A copy of the pairs, sorted by name.
    pub fn to_pairs(&self) -> Box<[Pair]> {
        self.iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    /// The pairs, sorted by name. This caches a copy for the life of the set, so prefer
    /// [`Labels::iter`].
    pub fn as_slice(&self) -> &[Pair] {
        let pairs = &self.0.header.header;
        pairs.get_or_init(|| Box::new(self.to_pairs()))
    }

    /// How many labels there are.
    pub fn len(&self) -> usize {
        self.0.slice.iter().filter(|byte| **byte == END).count() / 2
    }

    /// Whether there is no label.
    pub fn is_empty(&self) -> bool {
        self.0.slice.is_empty()
    }
}

#[doc(hidden)]
impl Labels {
    /// A set of one label, or of none if `value` is empty.
    pub fn single(name: &str, value: &str) -> Self {
        Self::from_sorted((!value.is_empty()).then_some((name, value)).into_iter())
    }

    /// The bytes of all names and values, and two more for each label.
    pub fn byte_len(&self) -> usize {
        self.0.slice.len()
    }
}

impl PartialEq for Labels {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_ptr() == other.0.as_ptr() || self.0.slice == other.0.slice
    }
}

impl Eq for Labels {}

impl Hash for Labels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.slice.hash(state);
    }
}

impl Ord for Labels {
    /// Gives the same order as comparing the lists of name-value pairs, by ranking the terminator
    /// `END` below all other bytes.
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |byte: &u8| byte.wrapping_sub(END);
        self.0
            .slice
            .iter()
            .map(rank)
            .cmp(other.0.slice.iter().map(rank))
    }
}

impl PartialOrd for Labels {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Labels")
            .field(&self.to_pairs())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn maps() -> impl Strategy<Value = BTreeMap<String, String>> {
        prop::collection::btree_map("[a\0ÿ]{0,2}", "[a\0ÿ]{1,2}", 0..4)
    }

    proptest! {
        #[test]
        fn a_set_behaves_as_a_sorted_map(a in maps(), b in maps()) {
            let [x, y] = [a.clone(), b.clone()].map(Labels::from_pairs);
            prop_assert!(x.iter().eq(a.iter().map(|(name, value)| (&**name, &**value))));
            prop_assert_eq!((x.cmp(&y), x == y), (a.cmp(&b), a == b));
            for name in b.keys() {
                prop_assert_eq!(x.get(name), a.get(name).map_or("", String::as_str));
            }
        }
    }
}
