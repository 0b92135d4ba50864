//! Compiles the regular expressions of rules and selectors, within limits for each expression and
//! for all of a document.

mod re2;

use crate::interrupt::{self, Interrupted};
use crate::shown::shortened;
use regex_automata::meta::{BuildError, Regex};
use regex_automata::nfa::thompson::WhichCaptures;
use regex_automata::util::captures::Captures;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

/// The default limit on the compiled size of one expression.
const REGEX_BYTES_MAX: usize = 64 << 20;
/// The longest expression. Parsing takes a hundred times its length before any other limit applies.
const SOURCE_BYTES_MAX: usize = 1 << 20;
/// The limit on the memory of all expressions of a configuration file.
pub const FILE_REGEX_BYTES_MAX: usize = 512 << 20;
/// The limit on the memory of all expressions of a stored configuration or of an object of the
/// Prometheus Operator.
pub const STORED_REGEX_BYTES_MAX: usize = 64 << 20;
/// The memory charged for a class such as `\pL` before it is compiled. Its few bytes stand for
/// thousands of ranges.
const WIDE_CLASS_BYTES: usize = 32 << 10;
/// Limits on an expression in an API request, which keep compilation and each match to about a
/// second: the number of classes such as `\pL`, and the expression's size times the length of the
/// text.
const REQUEST_WIDE_CLASSES_MAX: usize = 64;
const REQUEST_MATCH_COST_MAX: u64 = 1 << 32;
/// How much of an expression a message quotes.
const SHOWN_BYTES_MAX: usize = 400;

thread_local! {
    static REGEX_LIMIT: Cell<usize> = const { Cell::new(REGEX_BYTES_MAX) };
    static DOCUMENT: RefCell<Option<CompileCache>> = const { RefCell::new(None) };
}

/// Runs `work` with the compiled size of regular expressions limited to `bytes_max` instead of the
/// default.
pub fn with_regex_bytes_max<T>(bytes_max: usize, work: impl FnOnce() -> T) -> T {
    /// Restores the limit even if `work` is interrupted.
    struct Restore(usize);

    impl Drop for Restore {
        fn drop(&mut self) {
            REGEX_LIMIT.set(self.0);
        }
    }

    let _restore = Restore(REGEX_LIMIT.replace(bytes_max));
    work()
}

/// Runs `work`, in which equal expressions are compiled once and all together may take `bytes_max`.
/// If calls are nested, the limit of the outermost applies.
pub fn with_regex_total_max<T>(bytes_max: usize, work: impl FnOnce() -> T) -> T {
    /// Discards the cache even if `work` panics, so that the next document starts with its full
    /// limit.
    struct End;

    impl Drop for End {
        fn drop(&mut self) {
            DOCUMENT.set(None);
        }
    }

    if DOCUMENT.with_borrow(Option::is_some) {
        return work();
    }
    DOCUMENT.set(Some(CompileCache::new(bytes_max)));
    let _end = End;
    work()
}

/// A compiled expression.
pub(crate) struct Expression {
    regex: Regex,
    text_bytes_max: u64,
    /// The names of the capture groups; `[0]` is the whole match.
    pub(crate) group_names: Vec<Option<String>>,
}

impl Expression {
    pub(crate) fn is_match(&self, text: &str) -> bool {
        self.check_match_cost(text);
        self.regex.is_match(text)
    }

    /// The groups of the first match, if there is one.
    pub(crate) fn captures(&self, text: &str) -> Option<Captures> {
        self.check_match_cost(text);
        let mut captures = self.regex.create_captures();
        self.regex.captures(text, &mut captures);
        captures.is_match().then_some(captures)
    }

    /// The groups of each match.
    pub(crate) fn all_captures(&self, text: &str) -> impl Iterator<Item = Captures> {
        self.check_match_cost(text);
        self.regex
            .captures_iter(text)
            .inspect(|_| interrupt::check())
    }

    fn check_match_cost(&self, text: &str) {
        interrupt::check();
        if text.len() as u64 > self.text_bytes_max {
            interrupt::end(Interrupted::TooCostly(text.len()));
        }
    }
}

/// Leaves out the automaton and its caches, which are large and change with use.
impl std::fmt::Debug for Expression {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Expression").finish_non_exhaustive()
    }
}

type CompileResult = Result<Arc<Expression>, String>;

/// What an expression is compiled for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CompileMode {
    has_groups: bool,
    is_anchored: bool,
}

/// Compiles `source` to match whole texts. Without `has_groups`, it only tells whether one matches.
pub(crate) fn compile(source: &str, has_groups: bool) -> CompileResult {
    let is_anchored = true;
    compile_as(
        source,
        CompileMode {
            has_groups,
            is_anchored,
        },
    )
}

/// Compiles `source` to match anywhere in a text. Its `.` matches no newline.
pub(crate) fn compile_unanchored(source: &str) -> CompileResult {
    let has_groups = true;
    let is_anchored = false;
    compile_as(
        source,
        CompileMode {
            has_groups,
            is_anchored,
        },
    )
}

fn compile_as(source: &str, mode: CompileMode) -> CompileResult {
    interrupt::check();
    let compiled = DOCUMENT.with_borrow_mut(|document| match document {
        Some(document) => document.get(source, mode),
        None => CompileCache::new(FILE_REGEX_BYTES_MAX).compile(source, mode),
    });
    compiled.map_err(|cause| {
        let source = shortened(source, SHOWN_BYTES_MAX);
        format!("cannot parse `regex` {source:?}: {cause}")
    })
}

/// The compiled expressions of one configuration document, and the memory that they use.
struct CompileCache {
    bytes_max: usize,
    bytes: usize,
    compiled: HashMap<(String, CompileMode), CompileResult>,
}

impl CompileCache {
    fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            compiled: HashMap::new(),
        }
    }

    fn get(&mut self, source: &str, mode: CompileMode) -> CompileResult {
        let key = (source.to_owned(), mode);
        if let Some(known) = self.compiled.get(&key) {
            return known.clone();
        }
        let compiled = self.compile(source, mode);
        let compiled = compiled.map_err(|cause| shortened(&cause, SHOWN_BYTES_MAX).into_owned());
        self.compiled.insert(key, compiled.clone());
        compiled
    }

    fn compile(&mut self, source: &str, mode: CompileMode) -> CompileResult {
        let limit = REGEX_LIMIT.get();
        let source_max = SOURCE_BYTES_MAX.min(limit / 4);
        if source.len() > source_max {
            return Err(format!(
                "it is longer than {source_max} bytes: divide it among several rules"
            ));
        }
        // As in Prometheus, the expression is wrapped in `^(?s:...)$` by string concatenation, so
        // even the unbalanced `a)(b` is valid.
        let translated = match mode.is_anchored {
            true => re2::translate(&format!("^(?s:{source})$"))?,
            false => re2::translate(source)?,
        };
        let is_limited = interrupt::limits_expressions();
        if is_limited && translated.wide_classes > REQUEST_WIDE_CLASSES_MAX {
            return Err(format!(
                "it has more than {REQUEST_WIDE_CLASSES_MAX} Unicode classes: use fewer"
            ));
        }
        self.count(translated.wide_classes * WIDE_CLASS_BYTES)?;
        let (captures, groups) = match mode.has_groups {
            true => (WhichCaptures::All, translated.group_names.len() - 1),
            false => (WhichCaptures::Implicit, 0),
        };
        let config = Regex::config()
            .nfa_size_limit(Some(limit))
            .which_captures(captures);
        let built = Regex::builder()
            .configure(config)
            .build(&translated.pattern);
        let regex = built.map_err(|error| {
            // Charge a rejected expression as one of the maximum size, because it took as long to
            // compile.
            self.bytes += error.size_limit().unwrap_or(0);
            describe(&error)
        })?;
        // A search keeps the positions of all groups for each state of the automaton.
        let bytes = regex.memory_usage().saturating_mul(2 + groups) / 2;
        self.count(bytes)?;
        Ok(Arc::new(Expression {
            regex,
            text_bytes_max: match is_limited {
                true => REQUEST_MATCH_COST_MAX / bytes.max(1) as u64,
                false => u64::MAX,
            },
            group_names: translated.group_names,
        }))
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= self.bytes_max {
            return Ok(());
        }
        Err(format!(
            "with it, the expressions of this configuration need more than {} MiB: use fewer \
             repetitions and Unicode classes, and `(?:...)` for groups that are not referred to",
            self.bytes_max >> 20
        ))
    }
}

fn describe(error: &BuildError) -> String {
    match (error.size_limit(), error.syntax_error()) {
        (Some(limit), _) => format!("compiled, it exceeds the size limit of {limit} bytes"),
        // The full messages quote the translated expression, which the user has not written.
        (_, Some(regex_syntax::Error::Parse(error))) => error.kind().to_string(),
        (_, Some(regex_syntax::Error::Translate(error))) => error.kind().to_string(),
        _ => error.to_string(),
    }
}
