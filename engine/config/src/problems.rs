//! Collects the problems of one document, up to a limit: aliases can repeat a mistake very often.

use super::error::Problem;
use super::yaml::At;
use ringscrape_model::shown::shortened;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The most problems that are kept.
const PROBLEMS_MAX: usize = 1_000;
/// The maximum length of a message. Only a message that quotes a huge value reaches it.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The problems of one document.
#[derive(Default)]
pub(crate) struct Problems {
    problems: RefCell<BTreeSet<Problem>>,
    count: Cell<usize>,
    /// Remarks on the files that the document names.
    pub(crate) notes: RefCell<Vec<String>>,
}

impl Problems {
    pub(crate) fn add(&self, at: At, message: impl Display) {
        self.count.set(self.count.get() + 1);
        let mut kept = self.problems.borrow_mut();
        let message = match kept.len() {
            ..PROBLEMS_MAX => shortened(&message.to_string(), MESSAGE_BYTES_MAX).into_owned(),
            PROBLEMS_MAX => format!("only the first {PROBLEMS_MAX} problems are reported"),
            _ => return,
        };
        kept.insert(Problem { at, message });
    }

    /// How many problems were added, including those that were not kept.
    pub(crate) fn count(&self) -> usize {
        self.count.get()
    }

    /// Fails with the problems, sorted by position.
    pub(crate) fn finish(self) -> Result<(), Vec<Problem>> {
        let all = Vec::from_iter(self.problems.into_inner());
        if all.is_empty() { Ok(()) } else { Err(all) }
    }
}
