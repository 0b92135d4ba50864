//! The registry of service discovery mechanisms, called kinds. It also generates the reference page
//! `docs/discovery-kinds.md`.

use crate::metrics::{self, Metric};
use crate::source::Source;
use crate::sync::lock;
use futures_util::future::BoxFuture;
use ringscrape_config::sd::{self, Http, Key, REQUIRED, Schema, Type};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Mutex;

/// A kind of discovery, such as `consul`.
#[derive(Debug)]
pub struct Kind {
    /// The kind's name and configuration keys.
    pub schema: Schema,
    /// The metrics that only this kind has.
    pub metrics: &'static [&'static Metric],
    /// Runs discovery for one configuration entry. The future is dropped when no job uses the
    /// entry.
    pub run: fn(Source) -> BoxFuture<'static, ()>,
}

static KINDS: Mutex<BTreeMap<&str, &Kind>> = Mutex::new(BTreeMap::new());

/// Makes the discovery mechanisms in `kinds` available to all configurations read from now on.
pub fn register(kinds: &[&'static Kind]) {
    for kind in kinds {
        lock(&KINDS).insert(kind.schema.name, kind);
        sd::register(&kind.schema);
    }
}

pub(crate) fn find(name: &str) -> Option<&'static Kind> {
    lock(&KINDS).get(name).copied()
}

/// The metrics that all kinds share, followed by those of each registered kind.
pub fn all_metrics() -> Vec<&'static Metric> {
    let mut all = metrics::COMMON.to_vec();
    for metric in lock(&KINDS).values().flat_map(|kind| kind.metrics) {
        if all.iter().all(|other| other.name != metric.name) {
            all.push(metric);
        }
    }
    all
}

const INTRODUCTION: &str = "\
# Kinds of discovery

This page is made from the tables that the reader checks against. [discovery.md](discovery.md) says
what all kinds have in common; static, file and HTTP discovery are in
[configuration.md](configuration.md), and the metrics in [metrics.md](metrics.md).
";

/// The reference page of all registered kinds, in Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for Kind { schema, .. } in lock(&KINDS).values() {
        let _ = write!(
            page,
            "\n## `{}`\n\n{}\n\n",
            schema.path(),
            schema.about.trim()
        );
        page.push_str("| Key | Type | Default | Effect |\n| --- | --- | --- | --- |\n");
        write_keys(&mut page, "", &schema.keys.concat());
        page.push_str(match schema.http {
            Http::All => "\nIt also has the keys of an [HTTP client](http-client.md).\n",
            Http::Tls => "\nIt also has [`tls_config`](http-client.md).\n",
            Http::None => "",
        });
    }
    page
}

fn write_keys(page: &mut String, parent: &str, keys: &[Key]) {
    for key in keys {
        let holds = match key.holds {
            Type::Text => "text",
            Type::Secret => "secret",
            Type::Url => "URL",
            Type::File => "path",
            Type::Flag => "true or false",
            Type::Count => "count",
            Type::Port => "port",
            Type::Duration => "duration",
            Type::Choice(words) | Type::ChoiceAnyCase(words) => {
                &format!("`{}`", words.join("`, `"))
            }
            Type::Texts => "list of texts",
            Type::TextMap => "mapping of texts",
            Type::Map(_) => "mapping",
            Type::List(_) => "list",
        };
        let default = match key.default {
            "" if matches!(key.holds, Type::Flag) => "`false`",
            "" => "none",
            REQUIRED => REQUIRED,
            value => &format!("`{value}`"),
        };
        let name = [parent, key.name].concat();
        let effect = key.effect;
        let note = if key.may_be_stored {
            ""
        } else {
            " Not in stored configurations."
        };
        let _ = writeln!(page, "| `{name}` | {holds} | {default} | {effect}{note} |");
        match key.holds {
            Type::Map(inner) => write_keys(page, &(name + "."), inner),
            Type::List(inner) => write_keys(page, &(name + "[]."), inner),
            _ => {}
        }
    }
}
