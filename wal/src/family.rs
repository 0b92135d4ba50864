//! Defines the metadata of a metric family.

use ringscrape_base::series::FamilyKind;

/// HELP, TYPE and UNIT of one metric family, as exposed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Family {
    /// The metric family name as in the `# HELP`, `# TYPE` or `# UNIT` line, before relabelling.
    pub name: Box<str>,
    /// HELP text, unescaped; empty if none was given.
    pub help: Box<str>,
    /// Unit; empty if none was given.
    pub unit: Box<str>,
    /// The type from the TYPE line.
    pub kind: FamilyKind,
}
