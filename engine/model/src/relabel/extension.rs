//! Defines what vmagent adds to a relabelling rule.
//!
//! Source: VictoriaMetrics lib/promrelabel/config.go.

use crate::selector::Selector;

/// The keys of a rule that Prometheus does not have. `RuleConfig` is released and cannot hold them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Extension {
    /// `if`: the rule applies if one of these matches, or if there is none.
    pub condition: Vec<Selector>,
    /// The action, if Prometheus does not have it. The rule's `RuleConfig` then holds the closest
    /// Prometheus action, which reads and changes at least the same labels.
    pub action: Option<ExtraAction>,
    /// `dialect: vmagent`: the keys of Prometheus mean what they mean in vmagent.
    pub is_vmagent: bool,
    /// `match` of graphite.
    pub pattern: String,
    /// `labels` of graphite: names and templates.
    pub labels: Vec<(String, String)>,
}

/// An action that only vmagent has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum ExtraAction {
    KeepMetrics,
    DropMetrics,
    ReplaceAll,
    LabelMapAll,
    KeepIfEqual,
    DropIfEqual,
    KeepIfContains,
    DropIfContains,
    Graphite,
}

impl ExtraAction {
    /// All these actions, with their names in the configuration.
    pub const ALL: [(Self, &'static str); 9] = [
        (Self::KeepMetrics, "keep_metrics"),
        (Self::DropMetrics, "drop_metrics"),
        (Self::ReplaceAll, "replace_all"),
        (Self::LabelMapAll, "labelmap_all"),
        (Self::KeepIfEqual, "keep_if_equal"),
        (Self::DropIfEqual, "drop_if_equal"),
        (Self::KeepIfContains, "keep_if_contains"),
        (Self::DropIfContains, "drop_if_contains"),
        (Self::Graphite, "graphite"),
    ];

    /// Finds an action by name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find_map(|(action, have)| have.eq_ignore_ascii_case(name).then_some(action))
    }

    /// The name in the configuration.
    pub fn name(self) -> &'static str {
        let found = Self::ALL.iter().find(|(action, _)| *action == self);
        found.map_or("", |(_, name)| name)
    }
}

impl Extension {
    /// The empty extension, for a rule that Prometheus supports too.
    pub const NONE: &Self = &Self {
        condition: Vec::new(),
        action: None,
        is_vmagent: false,
        pattern: String::new(),
        labels: Vec::new(),
    };
}
