//! An interner that shares one copy of equal values through `Rc`.

use ahash::AHashSet;
use std::borrow::Borrow;
use std::hash::Hash;
use std::rc::Rc;

/// The set of interned values.
#[derive(Debug)]
pub(super) struct Interner<T: ?Sized>(AHashSet<Rc<T>>);

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        Self(AHashSet::new())
    }
}

impl<T: Hash + Eq + ?Sized> Interner<T> {
    /// Returns the shared copy of `value`, inserting it if it is new.
    pub(super) fn intern(&mut self, value: impl Borrow<T> + Into<Rc<T>>) -> Rc<T> {
        if let Some(known) = self.0.get::<T>(value.borrow()) {
            return known.clone();
        }
        let value: Rc<T> = value.into();
        self.0.insert(value.clone());
        value
    }

    /// Drops the values that nothing else refers to.
    pub(super) fn sweep(&mut self) {
        self.0.retain(|value| Rc::strong_count(value) > 1);
        let capacity = 2 * self.0.len();
        self.0.shrink_to(capacity);
    }

    /// The sum of `bytes` over all values.
    pub(super) fn memory_bytes(&self, bytes: impl Fn(&T) -> usize) -> usize {
        self.0.iter().map(|value| bytes(value)).sum()
    }
}
