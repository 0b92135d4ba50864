//! Lets another thread interrupt work that compiles or matches regular expressions.
//!
//! The work is ended by unwinding, without the panic hook. Returning an error instead would be
//! mistaken for an invalid expression or a failed match, and that result could be cached.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

thread_local! {
    static CURRENT: RefCell<Option<Interrupt>> = const { RefCell::new(None) };
}

/// Why work has ended without a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Interrupted {
    /// [`Interrupt::raise`] was called.
    #[error("nobody waits for the response any more")]
    Raised,
    /// One match could take so long that the work would not end when it is told to.
    #[error(
        "an expression is too large for a label value of {0} bytes: use fewer repetitions, groups \
         and Unicode classes"
    )]
    TooCostly(usize),
}

/// A handle for interrupting one piece of work. Its clones interrupt the same work.
#[derive(Debug, Clone)]
pub struct Interrupt {
    is_raised: Arc<AtomicBool>,
    limits_expressions: bool,
}

impl Interrupt {
    /// Creates a handle. With `limits_expressions`, the work may use only expressions that are
    /// quick to compile and to match once, because neither step can be interrupted.
    pub fn new(limits_expressions: bool) -> Self {
        Self {
            is_raised: Arc::default(),
            limits_expressions,
        }
    }

    /// Ends the work at its next [`check`].
    pub fn raise(&self) {
        self.is_raised.store(true, Relaxed);
    }

    /// Runs `work` on this thread. Any state that it shares must be consistent at each [`check`].
    ///
    /// # Errors
    /// The work was ended early.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> Result<T, Interrupted> {
        let outer = CURRENT.replace(Some(self));
        let result = catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(outer);
        result.map_err(|cause| {
            *cause
                .downcast()
                .unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

/// Ends this thread's work if it was told to end. Each compilation and match begins with this.
pub fn check() {
    if current_satisfies(|interrupt| interrupt.is_raised.load(Relaxed)) {
        end(Interrupted::Raised);
    }
}

pub(crate) fn limits_expressions() -> bool {
    current_satisfies(|interrupt| interrupt.limits_expressions)
}

/// Ends the current work by unwinding. Does nothing outside of [`Interrupt::run`], or in a program
/// that cannot unwind.
#[cold]
pub(crate) fn end(cause: Interrupted) {
    if cfg!(panic = "unwind") && current_satisfies(|_| true) {
        resume_unwind(Box::new(cause));
    }
}

fn current_satisfies(test: impl FnOnce(&Interrupt) -> bool) -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(test))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expression::{compile, with_regex_bytes_max, with_regex_total_max};

    #[test]
    fn compiling_and_matching_end_and_leave_no_limit_behind() {
        let interrupt = Interrupt::new(true);
        let known = compile("a+", false).unwrap();
        assert_eq!(interrupt.clone().run(|| known.is_match("a")), Ok(true));
        interrupt.raise();
        let matched = interrupt.clone().run(|| known.is_match("a"));
        assert_eq!(matched, Err(Interrupted::Raised));
        let tight = || with_regex_total_max(1, || with_regex_bytes_max(1, || compile("b", false)));
        assert_eq!(interrupt.run(tight).err(), Some(Interrupted::Raised));
        assert!(compile("b", false).unwrap().is_match("b"));
    }

    #[test]
    fn only_the_expressions_of_limited_work_are_limited() {
        let large = || compile("a.{200}", false).unwrap();
        let text = "b".repeat(1 << 20);
        let configured = Interrupt::new(false).run(large).unwrap();
        let limited = || Interrupt::new(true);
        assert_eq!(limited().run(|| configured.is_match(&text)), Ok(false));
        let tried = limited().run(|| large().is_match(&text));
        assert_eq!(tried, Err(Interrupted::TooCostly(text.len())));
        let is_valid = || compile(&r"\p{Zs}".repeat(65), false).is_ok();
        assert_eq!((is_valid(), limited().run(is_valid)), (true, Ok(false)));
    }
}
