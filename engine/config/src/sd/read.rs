//! Reads a job's `*_sd_configs` entries for the registered kinds of discovery, with defaults filled
//! in.

use super::schema::{Check, Http, NOT_STORED, Schema, SdConfig, find};
use super::settings::{Key, REQUIRED, Setting, Settings, Type};
use crate::http_client::{self, ClientReader};
use crate::section::{Fields, Problems, Section};
use crate::units::{parse_count, parse_duration_ms};
use crate::yaml::{Entry, Node, Value};
use ringscrape_model::http_client::Secret;
use std::sync::Arc;

// Sets of keys that a `*_sd_configs` entry may accept in addition to the keys of its discovery
// mechanism.
const NO_KEYS: Section = Section::new("", &[]);
const CLIENT_KEYS: Section = NO_KEYS.sharing(http_client::SHARED_SECTIONS);

/// Reads a job's discovery entries, sorted by kind so that the order of the job's keys does not
/// matter.
pub(crate) fn read(job: &Fields<'_>, reader: ClientReader<'_>) -> Vec<SdConfig> {
    let mut configs = Vec::<SdConfig>::new();
    for name in job.entries().map(|entry| &entry.key) {
        let Some(schema) = find(name) else { continue };
        for node in job.items(name) {
            let place = configs.partition_point(|other| other.schema.name <= schema.name);
            configs.insert(place, entry(schema, node, reader, job.problems));
        }
    }
    configs
}

pub(crate) fn entry(
    schema: &'static Schema,
    node: &Node,
    reader: ClientReader<'_>,
    problems: &Problems,
) -> SdConfig {
    let keys = schema.keys.concat();
    let mut names = names(&keys);
    if schema.http == Http::Tls {
        names.push("tls_config");
    }
    let section = match schema.http {
        Http::All => &CLIENT_KEYS,
        Http::Tls | Http::None => &NO_KEYS,
    };
    let fields = Fields::with_keys(node, section, &schema.path(), names, problems);
    let config = SdConfig {
        schema,
        settings: settings(&fields, &keys, reader),
        http_client: match schema.http {
            Http::All => reader.client(&fields),
            Http::Tls => reader.tls_client(&fields),
            Http::None => Arc::default(),
        },
        targets_max: None,
        networks: None,
    };
    (schema.check)(&Check {
        config: &config,
        node,
        is_stored: reader.is_stored,
        problems,
    });
    config
}

fn names(keys: &[Key]) -> Vec<&'static str> {
    keys.iter().map(|key| key.name).collect()
}

fn settings(fields: &Fields<'_>, keys: &[Key], reader: ClientReader<'_>) -> Settings {
    let mut values = Vec::new();
    for key in keys {
        let name = key.name;
        let problems_before = fields.problems.count();
        let Some(value) = setting(fields, key, reader) else {
            if key.default == REQUIRED && fields.problems.count() == problems_before {
                fields.refuse(name, format!("`{name}` is missing or empty"));
            }
            continue;
        };
        if reader.is_stored && !key.may_be_stored {
            fields.refuse(name, format!("{NOT_STORED}: leave out `{name}`"));
        }
        values.insert(
            values.partition_point(|(other, _)| *other < name),
            (name, value),
        );
    }
    Settings(values)
}

/// Reads the value of one key. Returns `None` if it is empty, 0 or false.
fn setting(fields: &Fields<'_>, key: &Key, reader: ClientReader<'_>) -> Option<Setting> {
    let name = key.name;
    let default = if key.default == REQUIRED {
        ""
    } else {
        key.default
    };
    let text = || Some(fields.text(name).unwrap_or(default)).filter(|text| !text.is_empty());
    let number = |number: u64| (number > 0).then_some(Setting::Number(number));
    let nested = |node: &Node, keys: &[Key]| {
        let inner = Fields::with_keys(node, &NO_KEYS, name, names(keys), fields.problems);
        settings(&inner, keys, reader)
    };
    match key.holds {
        Type::Text => Some(Setting::Text(text()?.to_owned())),
        Type::Secret => Some(Setting::Secret(Secret::new(text()?))),
        Type::File => Some(Setting::File(
            reader.folder.join(text()?).display().to_string(),
        )),
        Type::Url => {
            let url = match text() {
                Some(url) if url != default => fields.http_url(name),
                _ => default.to_owned(),
            };
            (!url.is_empty()).then(|| Setting::Url(Secret::new(url)))
        }
        Type::Flag => number(fields.flag(name).unwrap_or(default == "true").into()),
        Type::Count | Type::Port => {
            let count = fields.count(name).or_else(|| parse_count(default))?;
            if matches!(key.holds, Type::Port) && count > u16::MAX.into() {
                fields.refuse(name, format!("`{name}`: {count} is more than 65535"));
            }
            number(count)
        }
        Type::Duration => {
            let given = fields.positive_ms(name);
            number(given.or_else(|| parse_duration_ms(default))?)
        }
        Type::Choice(words) | Type::ChoiceAnyCase(words) => {
            let given = text().unwrap_or(default);
            let any_case = matches!(key.holds, Type::ChoiceAnyCase(_));
            let fits = |word: &str| word == given || any_case && word.eq_ignore_ascii_case(given);
            let word = words.iter().copied().find(|word| fits(word));
            if word.is_none() && !given.is_empty() {
                let words = words.join(", ");
                let message =
                    format!("`{name}`: {given:?} is not allowed here; give one of {words}");
                fields.refuse(name, message);
            }
            Some(Setting::Text(word?.to_owned()))
        }
        Type::Texts => fields
            .texts(name)
            .filter(|texts| !texts.is_empty())
            .map(Setting::Texts),
        Type::TextMap => {
            let mut pairs = Vec::new();
            for (name, value, _) in fields.text_map(name) {
                pairs.push((name.to_owned(), value.to_owned()));
            }
            pairs.sort_unstable();
            (!pairs.is_empty()).then_some(Setting::TextMap(pairs))
        }
        Type::Map(keys) => {
            let absent = Node {
                at: fields.at,
                value: Value::Null,
            };
            let inner = nested(fields.node(name).unwrap_or(&absent), keys);
            (!inner.0.is_empty()).then(|| Setting::Nested(vec![inner]))
        }
        Type::List(keys) => {
            let items = fields.list(name).filter(|items| !items.is_empty())?;
            let read = |item: &Node| match (&item.value, keys) {
                (Value::Text(_), [Key { name: "path", .. }, ..]) => {
                    nested(&single_key_mapping("path", item), keys)
                }
                _ => nested(item, keys),
            };
            Some(Setting::Nested(items.iter().map(read).collect()))
        }
    }
}

/// A mapping that has only `key`, with the value `node`.
fn single_key_mapping(key: &str, node: &Node) -> Node {
    let entry = Entry {
        key: key.to_owned(),
        key_at: node.at,
        node: node.clone(),
    };
    Node {
        at: node.at,
        value: Value::Map(vec![entry]),
    }
}
