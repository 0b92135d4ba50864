//! Writes the flag reference, `engine/docs/flags.md`, and checks that it is current.

use crate::options::Cli;
use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};
use std::fmt::Write;

const INTRODUCTION: &str = "\
# Commands and flags

This page is generated from the definitions behind `--help` and the man pages. Flags without a
command mean what they mean to `prometheus --agent`: see [migrating](migration.md).
";

fn page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut page = INTRODUCTION.to_owned();
    for command in root.get_subcommands() {
        write_command(&mut page, "ringscrape", command);
    }
    page
}

fn write_command(page: &mut String, parent: &str, command: &Command) {
    let name = format!("{parent} {}", command.get_name());
    let level = "#".repeat(name.split(' ').count());
    let about = markdown(command.get_long_about().or(command.get_about()));
    writeln!(page, "\n{level} `{name}`\n\n{about}").unwrap();
    // List a global flag only once, under the command that defines it, and not under its
    // subcommands.
    let is_listed = |flag: &&Arg| {
        let is_inherited = flag.is_global_set() && parent != "ringscrape";
        !flag.is_hide_set()
            && !is_inherited
            && !matches!(flag.get_id().as_str(), "help" | "version")
    };
    let rows: String = command.get_arguments().filter(is_listed).map(row).collect();
    if !rows.is_empty() {
        write!(
            page,
            "\n| Flag | Default | Meaning |\n|---|---|---|\n{rows}"
        )
        .unwrap();
    }
    for command in command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        write_command(page, &name, command);
    }
}

fn row(flag: &Arg) -> String {
    let mut meaning = markdown(flag.get_long_help().or(flag.get_help()));
    assert!(!meaning.is_empty(), "{flag} has no help text");
    let mut default = String::new();
    if flag.get_action().takes_values() {
        let values = flag.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        let values: Vec<&str> = values.map(|value| value.get_name()).collect();
        if !values.is_empty() {
            write!(meaning, " One of `{}`.", values.join("`, `")).unwrap();
        }
        for value in flag.get_default_values() {
            write!(default, "`{}`", value.display()).unwrap();
        }
    }
    for alias in flag.get_visible_aliases().unwrap_or_default() {
        write!(meaning, " Alias: `--{alias}`.").unwrap();
    }
    format!("| `{flag}` | {default} | {meaning} |\n")
}

/// A help text as one line that ends with a full stop and is safe in a table.
fn markdown(help: Option<&StyledStr>) -> String {
    let Some(help) = help else {
        return String::new();
    };
    let text = help.to_string().replace("\n\n", " ").replace('|', "\\|");
    format!("{}.", text.trim_end_matches('.'))
}

#[test]
fn the_flag_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/docs/flags.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let have = std::fs::read_to_string(path).unwrap_or_default();
    assert!(have == page(), "{path} is stale: run with UPDATE_DOCS=1");
}
