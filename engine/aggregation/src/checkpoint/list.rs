//! Writes and reads the list of the running rules, in JSON. With it a later process can finish a
//! rule that its own configuration lacks.

use super::Checkpoints;
use crate::Damaged;
use crate::rules::{Earlier, Fate, Rule};
use crate::stripe::Naming;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::Route;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};

/// The number under which `Checkpoints` keeps the list.
pub const LIST_FILE: u64 = 0;
/// Stands for a rule's name in messages about the list.
const ALL_RULES: &str = "(all)";

type ReadRule = fn(&str) -> Option<AggregationRule>;

#[derive(Serialize, Deserialize)]
struct List {
    is_clustered: bool,
    rules: Vec<Listed>,
}

#[derive(Serialize, Deserialize)]
struct Listed {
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

/// Saves these rules, each with the number of its checkpoint. Returns whether that has worked.
pub(crate) fn save(
    rules: &[(&Rule, u64)],
    is_clustered: bool,
    checkpoints: &mut dyn Checkpoints,
) -> bool {
    let listed = |(rule, file): &(&Rule, u64)| Listed {
        file: *file,
        definition: rule.naming.rule.definition.clone(),
        entry: rule.entry.clone(),
        identities: rule.identities.clone(),
        route: rule.naming.route.endpoints.to_vec(),
        node: rule.naming.node.clone(),
        tenant: (rule.naming.tenants.clone()).map(|own| (own.label, own.default)),
        stripes: rule.naming.stripes,
    };
    let list = List {
        is_clustered,
        rules: rules.iter().map(listed).collect(),
    };
    let write =
        |out: &mut dyn Write| -> io::Result<()> { out.write_all(&serde_json::to_vec(&list)?) };
    checkpoints.save(ALL_RULES, LIST_FILE, &write)
}

impl Earlier {
    /// Reads the list. `read_rule` makes a rule of its `AggregationRule::definition`.
    pub fn load(checkpoints: &mut dyn Checkpoints, read_rule: ReadRule) -> Self {
        let mut this = Self::default();
        checkpoints.load(ALL_RULES, LIST_FILE, &mut |bytes| {
            let list: List = serde_json::from_slice(bytes).map_err(|_| Damaged)?;
            let rules = (1..).zip(list.rules);
            let rules = rules.map(|(serial, listed)| listed.into_rule(serial, read_rule));
            this.rules = Option::from_iter(rules).ok_or(Damaged)?;
            this.is_clustered = list.is_clustered;
            Ok(())
        });
        this
    }
}

impl Listed {
    fn into_rule(self, serial: u64, read_rule: ReadRule) -> Option<Rule> {
        // The other settings of `tenant` concern only the queue.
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
            naming: Naming {
                is_typed: false,
                rule: read_rule(&self.definition)?.into(),
                node: self.node,
                tenants,
                route: Route::new(self.route.iter().map(|one| &**one)),
                stripes: self.stripes,
            },
            identities: self.identities,
            files: vec![self.file],
            after_ms: None,
            fate: Some(Fate::Ends),
            figures: Default::default(),
        })
    }
}
