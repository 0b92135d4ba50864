//! Generates a JSON Schema (draft 7) from the key tables.
//!
//! The schema rejects unknown keys, missing keys and values of the wrong form, but nothing that the
//! parser accepts: a value may be null, quoted or a variable. Constraints between keys are left to
//! `check config`.

use crate::http_client::{self, keys};
use crate::reference::SECTIONS;
use crate::sd::{self, Http, Type};
use crate::section::{Key, Section};
use crate::{agent_file, global, instance, job_files, relabel, scrape, server, storage, web};
use ringscrape_model::relabel::{Action, ExtraAction};
use serde_json::{Map, Value, json};

/// The kinds of file that have a schema.
#[derive(Debug, Clone, Copy)]
pub enum FileKind {
    /// The file of `--config.file`, in the layout of Prometheus or of Grafana Agent.
    Main,
    /// One of `scrape_config_files`.
    Jobs,
    /// A stored configuration.
    Stored,
    /// The file of `--web.config.file`.
    Web,
}

/// The sections that the reference page leaves out, because they have no effect.
const UNLISTED_SECTIONS: [&Section; 7] = [
    &storage::STORAGE,
    &storage::RETENTION,
    &storage::CHUNK_ENCODING,
    &storage::EXEMPLARS,
    &server::ALERTING_KEYS,
    &server::OTLP_KEYS,
    &server::TRACING_KEYS,
];
const FLAG: &str = "true or false";
const FLAG_WORDS: [&str; 8] = ["true", "false", "yes", "no", "y", "n", "on", "off"];
const DURATION: &str = r"0|(\d+y)?(\d+w)?(\d+d)?(\d+h)?(\d+m)?(\d+s)?(\d+ms)?";
/// Aggregation also takes a fraction with one unit.
const FRACTIONAL_DURATION: &str = r"|\+?\d*\.[-+\deE]*[smh]";
const SIZE: &str = r"0|([\d.]+([KMGTPE]i?)?B)+";
const COUNT: &str = r"[+_]*(0[xXoObB][\da-fA-F_]+|\d[-+\d_.eE]*)";
const URL: &str = r"\s*[hH][tT][tT][pP][sS]?:[\s\S]+|";

/// The schema of a kind of file, with the kinds of discovery that are registered.
pub fn json_schema(kind: FileKind) -> Value {
    let mut all = Definitions::default();
    let root = match kind {
        FileKind::Main => {
            let is_own = |key: &&Key| {
                global::FILE
                    .keys
                    .iter()
                    .all(|other_key| other_key.name != key.name)
            };
            let own = agent_file::AGENT_FILE.keys.iter().filter(is_own);
            let has_own = Value::from_iter(own.map(|key| json!({"required": [key.name]})));
            json!({
                "if": {"anyOf": has_own},
                "then": all.section(&agent_file::AGENT_FILE),
                "else": all.section(&global::FILE),
            })
        }
        FileKind::Jobs => all.section(&job_files::JOB_FILE),
        FileKind::Stored => all.section(&instance::INSTANCE),
        FileKind::Web => all.section(&web::WEB),
    };
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A configuration of ringscrape",
        "allOf": [root],
        "definitions": all.0,
    })
}

/// The section that describes a key's mapping, or each item of its list. It is the section whose
/// path ends in the key's name.
fn section_under(key: &Key) -> Option<&'static Section> {
    let name = match (key.name, key.kind) {
        (_, "list of rules") => return Some(&relabel::RULE),
        ("http_headers", _) => return Some(&keys::HEADER),
        ("prometheus", _) => "metrics",
        (name, "mapping" | "list" | "list of aggregation rules") => name,
        _ => return None,
    };
    let mut all = SECTIONS
        .iter()
        .map(|(section, _)| *section)
        .chain(UNLISTED_SECTIONS);
    all.find(|section| section.path.trim_end_matches("[]").rsplit('.').next() == Some(name))
}

fn definition_name(path: &str) -> String {
    let path = path.replace("[]", "");
    path.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "_")
}

#[derive(Default)]
struct Definitions(Map<String, Value>);

impl Definitions {
    /// A reference to the definition of `path`, which is made on the first call.
    fn define(&mut self, path: &str, make: impl FnOnce(&mut Self) -> Value) -> Value {
        let name = definition_name(path);
        if !self.0.contains_key(&name) {
            let made = make(self);
            self.0.insert(name.clone(), made);
        }
        json!({"$ref": format!("#/definitions/{name}")})
    }

    fn section(&mut self, section: &'static Section) -> Value {
        self.define(section.path, |all| {
            let mut keys = all.keys(section);
            keys.extend(all.shared(section.shared));
            if section.path == scrape::SCRAPE.path {
                for name in sd::keys_of_job() {
                    keys.insert(name.to_owned(), list(all.discovery(name)));
                }
            } else if section.path == agent_file::METRICS.path {
                let mut global = all.keys(&global::GLOBAL);
                let endpoint = all.section(&crate::remote_write::REMOTE_WRITE);
                global.insert("remote_write".to_owned(), list(endpoint));
                keys["global"] = object(global);
            } else if section.path == http_client::cloud::SIGV4.path {
                let switch =
                    with_description(type_schema(FLAG), "Only in Grafana Agent's layout.", "");
                keys.insert("enabled".to_owned(), switch);
            }
            let mut schema = object(keys);
            let required = section
                .keys
                .iter()
                .filter(|key| key.default == sd::REQUIRED);
            if section.path == crate::remote_write::REMOTE_WRITE.path {
                schema["anyOf"] = json!([{"required": ["url"]}, {"required": ["urls"]}]);
            } else if !section.path.starts_with("scraping_service") {
                // The scraping service needs its keys only while it is enabled.
                require(&mut schema, required.map(|key| key.name));
            }
            // In `lifecycler`, the parser only warns about unknown keys.
            schema["additionalProperties"] = section.path.contains("lifecycler").into();
            schema
        })
    }

    fn keys(&mut self, section: &Section) -> Map<String, Value> {
        let keys = section.keys.iter();
        Map::from_iter(keys.map(|key| (key.name.to_owned(), self.key(key, section.path))))
    }

    /// The keys that many sections have, each defined once.
    fn shared(&mut self, sections: &[&Section]) -> Map<String, Value> {
        let keys = sections.iter().flat_map(|section| section.keys);
        Map::from_iter(keys.map(|key| {
            let reference = self.define(&format!("shared.{}", key.name), |all| all.key(key, ""));
            (key.name.to_owned(), reference)
        }))
    }

    fn key(&mut self, key: &Key, path: &str) -> Value {
        let schema = match section_under(key).map(|section| self.section(section)) {
            Some(item) if key.kind.starts_with("list") => list(item),
            // Draft 7 ignores a description beside `$ref`.
            Some(inner) if key.kind == "mapping" => json!({"allOf": [inner]}),
            Some(value) => mapping(value),
            None if key.name == sd::MONITORS => self.discovery(key.name),
            None => key_schema(key, path),
        };
        with_description(schema, key.effect, key.default)
    }

    fn discovery(&mut self, name: &str) -> Value {
        let Some(kind) = sd::find(name) else {
            return type_schema("mapping");
        };
        let keys = match kind.http {
            Http::All => self.shared(http_client::SHARED_SECTIONS),
            Http::Tls => Map::from_iter([("tls_config".to_owned(), self.section(&keys::TLS))]),
            Http::None => Map::new(),
        };
        discovery_object(&kind.keys.concat(), keys)
    }
}

/// The schema of a mapping with the given keys of a discovery kind, in addition to those in `all`.
fn discovery_object(keys: &[sd::Key], mut all: Map<String, Value>) -> Value {
    all.extend(keys.iter().map(|key| {
        let schema = match key.holds {
            Type::Text | Type::Secret | Type::File => scalar(),
            Type::Url => type_schema("URL"),
            Type::Flag => type_schema(FLAG),
            Type::Count | Type::Port => type_schema("count"),
            Type::Duration => type_schema("duration"),
            Type::Choice(words) => choice(words, regex_of),
            Type::ChoiceAnyCase(words) => choice(words, in_any_case),
            Type::Texts => type_schema("list of texts"),
            Type::TextMap => type_schema("mapping of texts"),
            Type::Map(keys) => discovery_object(keys, Map::new()),
            Type::List(keys @ [sd::Key { name: "path", .. }, ..]) => {
                list(json!({"anyOf": [{"type": "string"}, discovery_object(keys, Map::new())]}))
            }
            Type::List(keys) => list(discovery_object(keys, Map::new())),
        };
        (
            key.name.to_owned(),
            with_description(schema, key.effect, key.default),
        )
    }));
    let mut schema = object(all);
    let required = keys.iter().filter(|key| key.default == sd::REQUIRED);
    require(&mut schema, required.map(|key| key.name));
    schema
}

fn require<'a>(schema: &mut Value, names: impl Iterator<Item = &'a str>) {
    let names = Vec::from_iter(names);
    if !names.is_empty() {
        schema["required"] = names.into();
    }
}

/// The schema of a key in the section `path`. The reference page abridges some types.
fn key_schema(key: &Key, path: &str) -> Value {
    let format = || matching("PrometheusProto|(PrometheusText|OpenMetricsText)[.0-9]+|");
    let is_of_agent = ["scraping_service", "server", "metrics"]
        .iter()
        .any(|prefix| path.starts_with(prefix));
    match key.name {
        // The parser ignores these values.
        _ if is_of_agent && key.effect.starts_with("No effect") => json!({}),
        // The parser reads this key only if there is a job.
        "http_disable_keepalives" => scalar(),
        "action" => {
            let mut names = Action::ALL.map(|(_, name)| name).to_vec();
            names.extend(ExtraAction::ALL.map(|(_, name)| name));
            choice(&names, in_any_case)
        }
        "min_version" => choice(&["TLS10", "TLS11", "TLS12", "TLS13"], regex_of),
        "fallback_scrape_protocol" => format(),
        "scrape_protocols" => list(format()),
        "proxy_url" => scalar(),
        _ if path.contains("aggregation") && key.kind.starts_with("duration") => {
            with_unit(&format!("{DURATION}{FRACTIONAL_DURATION}"))
        }
        _ => type_schema(key.kind),
    }
}

/// The schema for a type as the reference page names it.
fn type_schema(kind: &str) -> Value {
    match kind.split(',').next().unwrap_or(kind) {
        _ if kind.contains(", or list of") => json!({"anyOf": [scalar(), list(scalar())]}),
        "list" => list(true.into()),
        "mapping" => mapping(true.into()),
        FLAG | "`false`" => or_text("boolean", &FLAG_WORDS.map(in_any_case).join("|")),
        "count" | "bytes" => {
            let mut schema = or_text("integer", COUNT);
            schema["minimum"] = 0.into();
            schema
        }
        "number" => or_text("number", r"[-+\d_.eE]+"),
        "duration" => with_unit(DURATION),
        "size" => with_unit(SIZE),
        "URL" => matching(URL),
        "list of URLs" => list(matching(URL)),
        _ if kind.starts_with("list of") => list(scalar()),
        _ if kind.starts_with("mapping of lists") => mapping(list(scalar())),
        _ if kind.starts_with("mapping of") => mapping(scalar()),
        _ if kind.contains("` or `") => choice(
            &Vec::from_iter(kind.split('`').skip(1).step_by(2)),
            regex_of,
        ),
        _ => scalar(),
    }
}

fn scalar() -> Value {
    json!({"type": ["string", "number", "boolean", "null"]})
}

/// A text that matches `pattern` as a whole, or has a variable.
fn matching(pattern: &str) -> Value {
    json!({"type": ["string", "null"], "pattern": format!(r"^({pattern})$|\$\{{")})
}

fn or_text(own: &str, pattern: &str) -> Value {
    let mut schema = matching(pattern);
    schema["type"] = json!([own, "string", "null"]);
    schema
}

/// The schema of a value with a unit. Only 0 needs no unit.
fn with_unit(pattern: &str) -> Value {
    let mut schema = or_text("integer", pattern);
    schema["minimum"] = 0.into();
    schema["maximum"] = 0.into();
    schema
}

/// One of `words`, which editors offer. An empty text often stands for the default.
fn choice(words: &[&str], pattern_of: fn(&str) -> String) -> Value {
    let mut schema = matching(&String::from_iter(
        words.iter().map(|word| pattern_of(word) + "|"),
    ));
    schema["examples"] = words.into();
    schema
}

fn regex_of(word: &str) -> String {
    word.replace('.', r"\.")
}

/// A pattern that matches `word` in any case. JSON Schema patterns have no flag for that.
fn in_any_case(word: &str) -> String {
    let both = |c: char| format!("[{}{}]", c.to_lowercase(), c.to_uppercase());
    word.chars().map(both).collect()
}

fn list(item: Value) -> Value {
    json!({"type": ["array", "null"], "items": item})
}

fn mapping(value: Value) -> Value {
    json!({"type": ["object", "null"], "additionalProperties": value})
}

fn object(keys: Map<String, Value>) -> Value {
    json!({"type": ["object", "null"], "properties": keys, "additionalProperties": false})
}

fn with_description(mut schema: Value, effect: &str, default: &str) -> Value {
    schema["description"] = match default {
        "" | "none" => effect.into(),
        sd::REQUIRED => format!("{effect} Required.").into(),
        _ => format!("{effect} Default: {default}.").into(),
    };
    schema
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_section_of_the_reference_is_in_a_schema() {
        let schemas = [FileKind::Main, FileKind::Stored, FileKind::Web].map(json_schema);
        let has = |name: String| {
            schemas
                .iter()
                .any(|schema| schema["definitions"][&name].is_object())
        };
        let mut missing = Vec::from_iter(
            SECTIONS
                .iter()
                .map(|section| section.0)
                .chain(UNLISTED_SECTIONS),
        );
        missing.retain(|section| !has(definition_name(section.path)));
        missing.retain(|section| !has(format!("shared.{}", section.keys[0].name)));
        assert_eq!(
            Vec::from_iter(missing.iter().map(|section| section.path)),
            [""; 0]
        );
    }
}
