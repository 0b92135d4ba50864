//! Holds what converting a text body needs to know about one of its lines, apart from the value.

use ringscrape_wal::definition::FamilyKind;

/// The role of a line in the family of the last TYPE line.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Bucket(f64),
    Count,
    Sum,
    /// A `_created` series, and whether it belongs to this family.
    Created(bool),
    /// A series of this family that has none of the special roles.
    Member,
    Unrelated,
}

/// A sample line of a body that is converted, with the comments before it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SourceLine {
    /// A keyed hash of all that the other fields depend on: the text before the value, and the
    /// family that the line is in.
    pub(crate) key: u64,
    /// A keyed hash of the labels that identify its metric: all but the name, `le` and `quantile`.
    pub(crate) metric: u64,
    pub(crate) role: Role,
    /// The length of the text before the value.
    pub(crate) len: usize,
    /// Where name and labels start and end in that text.
    pub(crate) series: (usize, usize),
    pub(crate) has_comments: bool,
    /// The type of the last TYPE line among the comments.
    pub(crate) declared: Option<FamilyKind>,
}
