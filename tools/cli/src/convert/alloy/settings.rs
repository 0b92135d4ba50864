//! Evaluates the settings of an Alloy block and maps them to Prometheus' keys.

use super::syntax::{Block, Expression};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, absolute, as_text, items, list, text};
use ringscrape_engine::config::yaml::Node;
use std::collections::BTreeSet;

/// Attributes that Prometheus names differently.
const RENAMED: [(&str, &str); 7] = [
    ("ca_pem", "ca"),
    ("cert_pem", "cert"),
    ("key_pem", "key"),
    ("extra_metrics", "extra_scrape_metrics"),
    (
        "scrape_classic_histograms",
        "always_scrape_classic_histograms",
    ),
    ("scrape_fallback_protocol", "fallback_scrape_protocol"),
    ("enable_protobuf_negotiation", "scrape_native_histograms"),
];
/// Blocks that may be repeated, each with the list that they become.
const REPEATED: [(&str, &str); 5] = [
    ("rule", "rules"),
    ("endpoint", "endpoints"),
    ("filter", "filters"),
    ("selectors", "selectors"),
    ("write_relabel_config", "write_relabel_configs"),
];
/// Keys whose value can instead be read from a file named by `KEY_file`.
const FILE_KEYS: [&str; 8] = [
    "username",
    "password",
    "bearer_token",
    "credentials",
    "client_secret",
    "ca",
    "cert",
    "key",
];
/// Attributes that link components to each other. The `pipeline` module follows them, so they are
/// not converted as settings.
const LINKS: [&str; 2] = ["targets", "forward_to"];
const NOT_NEEDED: [&str; 3] = ["max_cache_size", "cache_ttl", "honor_metadata"];

/// All components of a configuration, and which of them were converted.
pub(super) struct Components<'a> {
    pub(super) blocks: &'a [Block],
    pub(super) used: BTreeSet<&'a str>,
    pub(super) report: &'a mut Report,
}

pub(super) fn is_concat(function: &str) -> bool {
    matches!(function, "array.concat" | "concat")
}

impl<'a> Components<'a> {
    /// The component whose export `expression` refers to, if any.
    pub(super) fn referenced(&self, expression: &Expression) -> Option<&'a Block> {
        let Expression::Reference(name) = expression else {
            return None;
        };
        let (id, _export) = name.rsplit_once('.')?;
        self.blocks.iter().find(|block| block.id == id)
    }

    pub(super) fn settings(&mut self, block: &'a Block) -> Mapping {
        self.used.insert(&block.id);
        let mut settings = Mapping::default();
        for (name, expression) in &block.attributes {
            let place = format!("{}: `{name}`", block.place);
            if NOT_NEEDED.contains(&name.as_str()) {
                self.report.not_needed(&place);
            } else if !LINKS.contains(&name.as_str()) {
                let renamed = RENAMED.iter().find(|(alloy, _)| alloy == name);
                let key = renamed.map_or(name.as_str(), |(_, key)| key);
                if let Err(reason) = self.set_attribute(&mut settings, key, expression) {
                    self.report.lost(&place, &reason);
                    settings.mark_unconverted(key, text(&reason));
                }
            }
        }
        for inner in &block.blocks {
            let node = self.settings(inner).into_node();
            match REPEATED.iter().find(|(name, _)| *name == inner.name) {
                Some((_, key)) => settings.append(key, vec![node]),
                None if settings.get(&inner.name).is_some() => {
                    self.report.lost(&inner.place, "it is given twice")
                }
                None => settings.set(&inner.name, node),
            }
        }
        settings
    }

    fn set_attribute(
        &mut self,
        settings: &mut Mapping,
        key: &str,
        expression: &Expression,
    ) -> Result<(), String> {
        if let Some(file) = self.referenced(expression)
            && file.name == "local.file"
            && FILE_KEYS.contains(&key)
            && let Some(filename) = file.attribute("filename")
        {
            self.used.insert(&file.id);
            settings.set(&format!("{key}_file"), absolute(self.evaluate(filename)?));
            return Ok(());
        }
        let node = self.evaluate(expression)?;
        match (key, Mapping::of(&node)) {
            ("http_headers", Some(headers)) => {
                for header in headers.entries() {
                    settings.set_path(&[key, &header.key, "secrets"], header.node.clone());
                }
            }
            // Two Alloy attributes map to this key, and either one enables it.
            ("scrape_native_histograms", _) if settings.text(key) == Some("true") => {}
            ("files", _) => settings.append(key, items(node).into_iter().map(absolute).collect()),
            _ if key.ends_with("_file") => settings.set(key, absolute(node)),
            _ => settings.set(key, node),
        }
        Ok(())
    }

    /// Evaluates an expression that does not depend on a running Alloy.
    pub(super) fn evaluate(&mut self, expression: &Expression) -> Result<Node, String> {
        let is_number = |operand: &Expression| matches!(operand, Expression::Literal(_));
        match expression {
            Expression::String(value) | Expression::Literal(value) => Ok(text(value)),
            Expression::List(values) => self.evaluate_all(values).map(list),
            Expression::Object(fields) => {
                let mut object = Mapping::default();
                for (key, value) in fields {
                    object.set(key, self.evaluate(value)?);
                }
                Ok(object.into_node())
            }
            Expression::Call(function, arguments) => self.call(function, arguments),
            Expression::Sum(operands) if !operands.iter().any(is_number) => {
                Ok(text(&self.joined(operands)?))
            }
            Expression::Reference(name) => Err(format!("{name} is only known at run time")),
            Expression::Sum(_) | Expression::Computed => {
                Err("operators and indexes are not evaluated".to_owned())
            }
        }
    }

    fn evaluate_all(&mut self, expressions: &[Expression]) -> Result<Vec<Node>, String> {
        expressions
            .iter()
            .map(|expression| self.evaluate(expression))
            .collect()
    }

    fn joined(&mut self, strings: &[Expression]) -> Result<String, String> {
        let joined: Option<String> = self.evaluate_all(strings)?.iter().map(as_text).collect();
        joined.ok_or_else(|| "a string is expected".to_owned())
    }

    fn call(&mut self, function: &str, arguments: &[Expression]) -> Result<Node, String> {
        match function {
            "sys.env" | "env" => {
                let name = self.joined(arguments)?;
                let value = self.report.variable(&name).map(|value| text(&value));
                value.ok_or_else(|| {
                    format!("set the environment variable {name}, and convert again")
                })
            }
            "coalesce" => {
                for argument in arguments {
                    let value = self.evaluate(argument)?;
                    if as_text(&value) != Some("") {
                        return Ok(value);
                    }
                }
                Ok(text(""))
            }
            _ if is_concat(function) => Ok(list(
                self.evaluate_all(arguments)?
                    .into_iter()
                    .flat_map(items)
                    .collect(),
            )),
            _ => Err(format!("{function}() is not evaluated")),
        }
    }
}
