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

const INTRODUCTION: &str = "\
# Kinds of discovery

This page is made from the tables that the reader checks against. [discovery.md](discovery.md) says
what all kinds have in common; static, file and HTTP discovery are in
[configuration.md](configuration.md).

## Metrics of all kinds
";

/// The reference page of all registered kinds, in Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    write_metrics(&mut page, metrics::COMMON);
    for Kind {
        schema, metrics, ..
    } in lock(&KINDS).values()
    {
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
        write_metrics(&mut page, metrics);
    }
    page
}

fn write_metrics(page: &mut String, metrics: &[&Metric]) {
    if !metrics.is_empty() {
        page.push_str("\n| Metric | Type | Meaning |\n| --- | --- | --- |\n");
    }
    for Metric { name, kind, help } in metrics {
        let _ = writeln!(
            page,
            "| `{name}` | {} | {help} |",
            format!("{kind:?}").to_lowercase()
        );
    }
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
        let (name, effect) = ([parent, key.name].concat(), key.effect);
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
