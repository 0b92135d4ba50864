//! Compares the program's flags, configuration keys and metrics with the lists in `tests/released`.

use crate::options::Cli;
use clap::{Command, CommandFactory};
use ringscrape_engine::discovery;
use std::collections::BTreeSet;

/// Compares `names` with the file `list` in `tests/released`. Fails if a name in the file no longer
/// exists, or if a new name is not in the file yet.
#[track_caller]
fn compare(list: &str, names: impl IntoIterator<Item = String>) {
    let path = format!("{}/../../tests/released/{list}", env!("CARGO_MANIFEST_DIR"));
    let recorded = std::fs::read_to_string(&path).unwrap();
    let recorded: BTreeSet<String> = recorded.lines().map(str::to_owned).collect();
    let names: BTreeSet<String> = names.into_iter().collect();
    let gone: Vec<_> = recorded.difference(&names).collect();
    assert!(
        gone.is_empty(),
        "these names of tests/released/{list} must keep working \
         (engine/docs/compatibility.md): {gone:#?}"
    );
    // Updating the list file can only add names, because the test has already failed if a listed
    // name no longer exists.
    if std::env::var_os("UPDATE_DOCS").is_some() {
        let lines: String = names.iter().map(|name| format!("{name}\n")).collect();
        return std::fs::write(path, lines).unwrap();
    }
    let new: Vec<_> = names.difference(&recorded).collect();
    assert!(new.is_empty(), "record with UPDATE_DOCS=1: {new:#?}");
}

/// Adds to `names` all names and aliases of a command, of its flags and of the flags' possible
/// values, including hidden ones.
fn add_spellings(path: &str, command: &Command, names: &mut Vec<String>) {
    names.push(path.to_owned());
    for flag in command.get_arguments() {
        let longs = flag.get_long().into_iter();
        let longs = longs.chain(flag.get_all_aliases().unwrap_or_default());
        let mut spellings: Vec<String> = longs.map(|long| format!("--{long}")).collect();
        spellings.extend(flag.get_short().map(|short| format!("-{short}")));
        for spelling in spellings {
            names.push(format!("{path} {spelling}"));
            if flag.get_action().takes_values() {
                for value in flag.get_possible_values() {
                    let values = value.get_name_and_aliases();
                    names.extend(values.map(|value| format!("{path} {spelling}={value}")));
                }
            }
        }
    }
    for inner in command.get_subcommands() {
        for name in inner.get_all_aliases().chain([inner.get_name()]) {
            add_spellings(&format!("{path} {name}"), inner, names);
        }
    }
}

/// Returns the section and the name of each key on the reference page of service discovery.
fn discovery_keys() -> Vec<(String, String)> {
    discovery::register_kinds();
    let mut heading = "";
    let mut rows = Vec::new();
    let page = discovery::reference();
    for line in page.lines() {
        let first_cell = line
            .strip_prefix("| ")
            .and_then(|row| row.split(' ').next());
        match (line.strip_prefix("## "), first_cell) {
            (Some(text), _) => heading = text.trim_matches('`'),
            (_, Some(cell)) if cell.starts_with('`') => {
                rows.push((heading.to_owned(), cell.trim_matches('`').to_owned()));
            }
            _ => {}
        }
    }
    rows
}

#[test]
fn released_flags_exist() {
    let mut names = Vec::new();
    add_spellings("ringscrape", &Cli::command(), &mut names);
    let ignored = crate::flags::NO_EFFECT_FLAGS.iter();
    names.extend(ignored.map(|(name, _)| format!("ringscrape run --{name}")));
    compare("flags.txt", names);
}

#[test]
fn released_keys_exist() {
    let own = ringscrape_config::key_paths().map(|(path, key)| format!("{path}: {key}"));
    let kinds = discovery_keys().into_iter();
    let kinds = kinds.map(|(path, key)| format!("{path}: {key}"));
    compare("keys.txt", own.chain(kinds));
}

#[test]
fn released_metrics_exist() {
    discovery::register_kinds();
    let mut names = Vec::new();
    for metric in ringscrape_engine::internal::registry() {
        let name = metric.name;
        let labels = metric.labels.iter();
        names.push(format!("{name} {}", metric.kind.as_str()));
        names.extend(labels.map(|label| format!("{name}{{{label}}}")));
    }
    compare("metrics.txt", names);
}
