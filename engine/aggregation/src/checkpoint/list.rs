//! Writes and reads the list of the running rules, in JSON. With the list, a later process can
//! finish a rule that is no longer in its configuration.

use super::Checkpoints;
use crate::DamagedCheckpoint;
use crate::rules::{FinalAction, PreviousRules, Rule};
use crate::stripe::ResultNaming;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::Route;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};

/// The file number under which `Checkpoints` stores the list of rules.
pub const LIST_FILE: u64 = 0;
/// Takes the place of a rule's name in log messages about the list.
const ALL_RULES: &str = "(all)";

type ReadRule = fn(&str) -> Option<AggregationRule>;

#[derive(Serialize, Deserialize)]
struct RuleList {
    is_clustered: bool,
    rules: Vec<ListedRule>,
}

#[derive(Serialize, Deserialize)]
struct ListedRule {
    file: u64,
    definition: String,
    entry: String,
    identities: Vec<Box<str>>,
    route: Vec<Box<str>>,
    node: Option<(String, String)>,
    /// The label and the default of the endpoint's `tenant`.
    tenant: Option<(String, Option<String>)>,
    #[serde(rename = "lanes")]
    stripes: u64,
}

/// Saves the list of these rules, each with the file number of its checkpoint. Returns whether it
/// succeeded.
pub(crate) fn save(
    rules: &[(&Rule, u64)],
    is_clustered: bool,
    checkpoints: &mut dyn Checkpoints,
) -> bool {
    let listed = |(rule, file): &(&Rule, u64)| ListedRule {
        file: *file,
        definition: rule.naming.rule.definition.clone(),
        entry: rule.entry.clone(),
        identities: rule.identities.clone(),
        route: rule.naming.route.endpoints.to_vec(),
        node: rule.naming.node.clone(),
        tenant: rule
            .naming
            .tenants
            .clone()
            .map(|tenants| (tenants.label, tenants.default)),
        stripes: rule.naming.stripe_seed,
    };
    let list = RuleList {
        is_clustered,
        rules: rules.iter().map(listed).collect(),
    };
    let write =
        |out: &mut dyn Write| -> io::Result<()> { out.write_all(&serde_json::to_vec(&list)?) };
    checkpoints.save(ALL_RULES, LIST_FILE, &write)
}

impl PreviousRules {
    /// Loads the previous run's list of rules. `read_rule` parses a rule from its
    /// `AggregationRule::definition`.
    pub fn load(checkpoints: &mut dyn Checkpoints, read_rule: ReadRule) -> Self {
        let mut this = Self::default();
        checkpoints.load(ALL_RULES, LIST_FILE, &mut |bytes| {
            let list: RuleList = serde_json::from_slice(bytes).map_err(|_| DamagedCheckpoint)?;
            let rules = (1..).zip(list.rules);
            let rules = rules.map(|(serial, listed)| listed.into_rule(serial, read_rule));
            this.rules = Option::from_iter(rules).ok_or(DamagedCheckpoint)?;
            this.is_clustered = list.is_clustered;
            Ok(())
        });
        this
    }
}

impl ListedRule {
    fn into_rule(self, serial: u64, read_rule: ReadRule) -> Option<Rule> {
        // The other settings of `tenant` matter only to the endpoint's queue, so they are not
        // stored.
        let tenants = self.tenant.map(|(label, default)| Tenants {
            label,
            default,
            header: String::new(),
            count_max: 0,
        });
        Some(Rule {
            serial,
            entry: self.entry,
            endpoints: Vec::new(),
            naming: ResultNaming {
                declares_types: false,
                rule: read_rule(&self.definition)?.into(),
                node: self.node,
                tenants,
                route: Route::new(self.route.iter().map(|entry| &**entry)),
                stripe_seed: self.stripes,
            },
            identities: self.identities,
            checkpoint_files: vec![self.file],
            results_after_ms: None,
            final_action: Some(FinalAction::End),
            stats: Default::default(),
        })
    }
}
