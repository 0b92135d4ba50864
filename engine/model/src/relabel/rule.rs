//! Validates, compiles and applies one relabelling rule.
//!
//! Source: Prometheus model/relabel/relabel.go, `Config`, `Validate` and `relabel`.

mod extended;

use super::Verdict;
use super::case::{to_lower, to_upper};
use super::extension::Extension;
use super::limit::{LimitExceeded, RemainingBudget, label_size};
use super::template::Template;
use crate::expression::{self, Expression};
use crate::labels::{LabelsBuilder, Value};
use crate::names::{Validation, not_legacy};
use md5::{Digest, Md5};
use regex_automata::util::captures::Captures;
use std::sync::Arc;

/// One entry of `relabel_configs`, `metric_relabel_configs` or `write_relabel_configs`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RuleConfig {
    /// `source_labels`; `None` if not given.
    pub source_labels: Option<Vec<String>>,
    /// `separator` between the values of the source labels, default `;`.
    pub separator: String,
    /// `regex`, RE2 syntax; `None` if not given, which means `(.*)`.
    pub regex: Option<String>,
    /// `modulus` of hashmod.
    pub modulus: u64,
    /// `target_label`; for replace it may refer to groups of the regex.
    pub target_label: String,
    /// `replacement`, default `$1`.
    pub replacement: String,
    /// `action`, default replace.
    pub action: Action,
}

impl Default for RuleConfig {
    fn default() -> Self {
        Self {
            source_labels: None,
            separator: DEFAULT_SEPARATOR.into(),
            regex: None,
            modulus: 0,
            target_label: String::new(),
            replacement: DEFAULT_REPLACEMENT.into(),
            action: Action::Replace,
        }
    }
}

const DEFAULT_SEPARATOR: &str = ";";
const DEFAULT_REPLACEMENT: &str = "$1";
const DEFAULT_REGEX: &str = "(.*)";

/// What a rule does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Action {
    Replace,
    Keep,
    Drop,
    KeepEqual,
    DropEqual,
    HashMod,
    LabelMap,
    LabelDrop,
    LabelKeep,
    Lowercase,
    Uppercase,
}

impl Action {
    /// All actions with their names in the configuration.
    pub const ALL: [(Self, &'static str); 11] = [
        (Self::Replace, "replace"),
        (Self::Keep, "keep"),
        (Self::Drop, "drop"),
        (Self::KeepEqual, "keepequal"),
        (Self::DropEqual, "dropequal"),
        (Self::HashMod, "hashmod"),
        (Self::LabelMap, "labelmap"),
        (Self::LabelDrop, "labeldrop"),
        (Self::LabelKeep, "labelkeep"),
        (Self::Lowercase, "lowercase"),
        (Self::Uppercase, "uppercase"),
    ];

    /// Finds an action by name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        let found = Self::ALL
            .iter()
            .find(|(_, have)| have.eq_ignore_ascii_case(name));
        found.map(|(action, _)| *action)
    }

    /// The name in the configuration.
    pub fn name(self) -> &'static str {
        let found = Self::ALL.iter().find(|(action, _)| *action == self);
        found.map_or("", |(_, name)| name)
    }

    /// Whether the action writes or compares `target_label`.
    fn needs_target_label(self) -> bool {
        use Action::*;
        matches!(
            self,
            Replace | HashMod | Lowercase | Uppercase | KeepEqual | DropEqual
        )
    }
}

/// A rule ready to apply.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) config: RuleConfig,
    pub(super) validation: Validation,
    /// `None` for a rule that Prometheus has too.
    pub(super) extension: Option<Arc<Extension>>,
    matcher: Matcher,
    target_label: Template,
    replacement: Template,
}

/// What a rule's `regex` accepts.
#[derive(Debug, Clone)]
enum Matcher {
    /// The default `(.*)`, which matches everything. Group 1 is the whole text.
    Everything,
    Regex(Arc<Expression>),
}

impl Matcher {
    fn of(config: &RuleConfig) -> Result<Self, String> {
        let has_groups = matches!(config.action, Action::Replace | Action::LabelMap);
        Ok(match config.regex.as_deref().unwrap_or(DEFAULT_REGEX) {
            DEFAULT_REGEX => Self::Everything,
            source => Self::Regex(expression::compile(source, has_groups)?),
        })
    }

    fn group_names(&self) -> &[Option<String>] {
        match self {
            Self::Everything => &[None, None],
            Self::Regex(expression) => &expression.group_names,
        }
    }
}

impl RuleConfig {
    fn validate_required(&self) -> Result<(), String> {
        if self.action == Action::HashMod && self.modulus == 0 {
            return Err("hashmod requires a `modulus` above 0".into());
        }
        if self.action.needs_target_label() && self.target_label.is_empty() {
            return Err(format!("{} requires `target_label`", self.action.name()));
        }
        if self.action == Action::LabelMap && self.replacement.is_empty() {
            return Err("\"\" is not a valid `replacement` for labelmap".into());
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        use Action::*;
        let action = self.action.name();
        self.validate_required()?;
        if matches!(self.action, Lowercase | Uppercase | KeepEqual | DropEqual)
            && self.replacement != DEFAULT_REPLACEMENT
        {
            return Err(format!("{action} doesn't allow `replacement`"));
        }
        let has_other_fields = self.modulus != 0
            || self.separator != DEFAULT_SEPARATOR
            || self.replacement != DEFAULT_REPLACEMENT;
        if matches!(self.action, KeepEqual | DropEqual)
            && (self.regex.is_some() || has_other_fields)
        {
            return Err(format!(
                "{action} allows `source_labels` and `target_label` only"
            ));
        }
        if matches!(self.action, LabelDrop | LabelKeep)
            && (self.source_labels.is_some() || !self.target_label.is_empty() || has_other_fields)
        {
            return Err(format!("{action} allows `regex` only"));
        }
        if self.source_labels.iter().flatten().any(String::is_empty) {
            return Err("\"\" is not a valid label name in `source_labels`".into());
        }
        Ok(())
    }

    fn validate_legacy_names(&self) -> Result<(), String> {
        let (key, name) = match self.action {
            Action::LabelMap => ("replacement", &self.replacement),
            action if action.needs_target_label() => ("target_label", &self.target_label),
            _ => return Ok(()),
        };
        let is_valid = match self.action {
            Action::LabelMap | Action::Replace => is_legacy_template(name),
            _ => Validation::Legacy.allows_label(name),
        };
        match is_valid {
            true => Ok(()),
            false => Err(format!("`{key}`: {}", not_legacy(name))),
        }
    }
}

/// Whether `template` is a valid legacy label name, apart from `$group` and `${group}` references.
fn is_legacy_template(template: &str) -> bool {
    let is_word = |text: &str| {
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let mut parts = template.split('$');
    let first = parts.next().unwrap_or_default();
    (first.is_empty() || Validation::Legacy.allows_label(first))
        && parts.all(
            |part| match part.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
                Some((group, rest)) => is_word(group) && (rest.is_empty() || is_word(rest)),
                None => is_word(part),
            },
        )
}

impl Rule {
    /// Validates and compiles a rule.
    ///
    /// # Errors
    /// The rule is one that Prometheus also rejects, or its regex is too large.
    fn new(config: RuleConfig, validation: Validation) -> Result<Self, String> {
        let matcher = Matcher::of(&config)?;
        config.validate()?;
        if validation == Validation::Legacy {
            config.validate_legacy_names()?;
        }
        Ok(Self::with_matcher(config, matcher, validation))
    }

    fn with_matcher(config: RuleConfig, matcher: Matcher, validation: Validation) -> Self {
        Self {
            validation,
            extension: None,
            target_label: Template::new(&config.target_label, matcher.group_names()),
            replacement: Template::new(&config.replacement, matcher.group_names()),
            matcher,
            config,
        }
    }

    /// Whether this rule may read or copy the value of label `name`.
    pub(super) fn reads(&self, name: &str) -> bool {
        match &self.extension {
            None => self.action_reads(name),
            Some(extension) => self.extension_reads(extension, name),
        }
    }

    /// See `Rules::copies`.
    pub(super) fn copies(&self, name: &str) -> bool {
        use Action::{Drop, DropEqual, Keep, KeepEqual, Replace};
        let is_constant = || self.target_label.is_constant() && self.replacement.is_constant();
        match self.config.action {
            Keep | Drop | KeepEqual | DropEqual => false,
            Replace if self.extension.is_none() && is_constant() => false,
            _ => self.reads(name),
        }
    }

    fn action_reads(&self, name: &str) -> bool {
        match self.config.action {
            Action::LabelDrop | Action::LabelKeep => false,
            Action::LabelMap => self.matches(name),
            Action::KeepEqual | Action::DropEqual if self.config.target_label == name => true,
            _ => self
                .config
                .source_labels
                .iter()
                .flatten()
                .any(|source| source == name),
        }
    }

    pub(super) fn apply(
        &self,
        labels: &mut LabelsBuilder,
        allowance: &mut RemainingBudget,
    ) -> Result<Verdict, LimitExceeded> {
        match &self.extension {
            None => self.apply_action(labels, allowance),
            Some(extension) => self.apply_extended(extension, labels, allowance),
        }
    }

    fn apply_action(
        &self,
        labels: &mut LabelsBuilder,
        allowance: &mut RemainingBudget,
    ) -> Result<Verdict, LimitExceeded> {
        let config = &self.config;
        let target = &config.target_label;
        let source = self.source(labels, allowance)?;
        match config.action {
            Action::Keep if !self.matches(&source) => return Ok(Verdict::Drop),
            Action::Drop if self.matches(&source) => return Ok(Verdict::Drop),
            Action::KeepEqual if labels.text(target) != source => return Ok(Verdict::Drop),
            Action::DropEqual if labels.text(target) == source => return Ok(Verdict::Drop),
            Action::Keep | Action::Drop | Action::KeepEqual | Action::DropEqual => {}
            Action::Replace => self.replace(&source, &self.replacement, labels, allowance)?,
            Action::Lowercase => set(labels, target, to_lower(&source), allowance)?,
            Action::Uppercase => set(labels, target, to_upper(&source), allowance)?,
            Action::HashMod => {
                let bucket = hash(&source) % config.modulus.max(1);
                set(labels, target, bucket.to_string(), allowance)?;
            }
            Action::LabelMap => self.map_names(labels, allowance)?,
            Action::LabelDrop => labels.retain(|name| !self.matches(name)),
            Action::LabelKeep => labels.retain(|name| self.matches(name)),
        }
        Ok(Verdict::Keep)
    }

    /// The values of the source labels, joined.
    fn source(
        &self,
        labels: &LabelsBuilder,
        allowance: &mut RemainingBudget,
    ) -> Result<String, LimitExceeded> {
        let names = match self.config.action {
            // These actions ignore any `source_labels`.
            Action::LabelMap | Action::LabelDrop | Action::LabelKeep => &[],
            _ => self.config.source_labels.as_deref().unwrap_or_default(),
        };
        let separator = self.config.separator.as_str();
        let parts = names.iter().flat_map(|name| [separator, labels.text(name)]);
        allowance.join(parts.skip(1))
    }

    fn matches(&self, text: &str) -> bool {
        match &self.matcher {
            Matcher::Everything => true,
            Matcher::Regex(expression) => expression.is_match(text),
        }
    }

    fn replace(
        &self,
        source: &str,
        replacement: &Template,
        labels: &mut LabelsBuilder,
        allowance: &mut RemainingBudget,
    ) -> Result<(), LimitExceeded> {
        let captures = match &self.matcher {
            Matcher::Everything => None,
            Matcher::Regex(expression) => match expression.captures(source) {
                None => return Ok(()),
                found => found,
            },
        };
        let group = |index| match &captures {
            Some(captures) => group_of(captures, index, source),
            None => source,
        };
        let name = self.target_label.expand(group, allowance)?;
        // If the expanded `target_label` is not a valid name, the rule is skipped, as in
        // Prometheus.
        if !self.validation.allows_label(&name) {
            return Ok(());
        }
        let value = replacement.expand(group, allowance)?;
        set(labels, &name, value, allowance)
    }

    /// Replaces each match in `name`. In `labelmap` the only match is normally the whole name, but
    /// an expression such as `a)|(b` closes the group that anchors it and so can match a part.
    fn replace_all(
        &self,
        name: &str,
        allowance: &mut RemainingBudget,
    ) -> Result<String, LimitExceeded> {
        let Matcher::Regex(expression) = &self.matcher else {
            return self.replacement.expand(|_| name, allowance);
        };
        let mut replaced = String::new();
        let mut at = 0;
        for captures in expression.all_captures(name) {
            let Some(found) = captures.get_match() else {
                continue;
            };
            let group = |index| group_of(&captures, index, name);
            replaced += &name[at..found.start()];
            replaced += &self.replacement.expand(group, allowance)?;
            allowance.check_bytes(replaced.len())?;
            at = found.end();
        }
        Ok(replaced + &name[at..])
    }

    /// Applies `labelmap`. All matching labels are read before any is written.
    fn map_names(
        &self,
        labels: &mut LabelsBuilder,
        allowance: &mut RemainingBudget,
    ) -> Result<(), LimitExceeded> {
        let mut copies: Vec<(String, Value)> = Vec::new();
        let mut bytes = 0;
        for (name, value) in labels.iter() {
            if self.matches(name) {
                debug_assert!(
                    matches!(value, Value::Text(_)),
                    "BUG: labelmap copies {name}, whose value is a placeholder"
                );
                let name = self.replace_all(name, allowance)?;
                let size = label_size(&name, value);
                bytes += size;
                allowance.spend(size)?;
                allowance.check_bytes(bytes)?;
                allowance.check_count(labels.len() + copies.len() + 1)?;
                copies.push((name, value.clone()));
            }
        }
        for (name, value) in copies {
            labels.set(&name, value);
        }
        allowance.account_added(labels, bytes)
    }
}

fn set(
    labels: &mut LabelsBuilder,
    name: &str,
    text: String,
    allowance: &mut RemainingBudget,
) -> Result<(), LimitExceeded> {
    let value = Value::Text(text);
    let bytes = label_size(name, &value);
    labels.set(name, value);
    allowance.account_added(labels, bytes)
}

/// The part of `text` that a group matched, or `""` if the group did not take part in the match.
fn group_of<'a>(captures: &Captures, index: usize, text: &'a str) -> &'a str {
    let span = captures.get_group(index);
    span.map_or("", |span| &text[span.range()])
}

/// The last 8 bytes of the MD5 sum, big-endian, so that `hashmod` splits targets exactly as in
/// Prometheus.
fn hash(text: &str) -> u64 {
    let sum = Md5::digest(text.as_bytes());
    let mut last = [0; 8];
    last.copy_from_slice(&sum[8..]);
    u64::from_be_bytes(last)
}
