//! Parses a YAML document into a tree of scalars, lists and mappings, each with its position.
//!
//! Scalars keep their text as written. As in Prometheus, the code that reads a value decides its
//! type (`job_name: 123`, `regex: 1.0` and `commit: 7e12345` are strings).
//!
//! Anchors, `<<` and limits follow Prometheus' YAML library, <https://github.com/go-yaml/yaml>,
//! branch v2: `decode.go`, functions `merge` and `allowedAliasRatio`.

use ahash::AHashMap;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use granit_parser::{ErrorKind, Event, Marker, Parser, ScalarStyle, ScanError, Tag};
use std::fmt;

/// The deepest allowed nesting of lists and mappings, after aliases are expanded.
const DEPTH_MAX: usize = 500;
/// The most spaces that are inserted to repair a document that Prometheus accepts but that is not
/// strictly valid YAML.
const INSERTED_SPACES_MAX: usize = 1_000;
/// The most bytes that are parsed in total while repairing a document that lacks spaces which YAML
/// requires. The document is parsed again after each inserted space.
const REPAIR_BYTES_MAX: usize = 16 << 20;
/// Anchors and aliases may copy this many bytes of text, plus `COPIED_FACTOR` times the size of the
/// document.
const COPIED_BYTES_FREE: usize = 256 << 10;
const COPIED_FACTOR: usize = 256;
/// The most bytes of text that anchors and aliases may copy, however long the document is.
const COPIED_BYTES_MAX: usize = 64 << 20;
/// The number of keys from which a mapping gets a hash index. Smaller mappings are searched
/// linearly.
const INDEXED_KEYS_MIN: usize = 16;

/// Line and column, both from 1; 0 if unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct At {
    /// The line, from 1.
    pub line: u64,
    /// The column, from 1.
    pub column: u64,
}

/// A value and its position. A value copied by an alias has the position of the alias.
#[derive(Debug, Clone)]
pub struct Node {
    /// The position where the value begins.
    pub at: At,
    /// The scalar, list or mapping.
    pub value: Value,
}

/// What a node holds.
#[derive(Debug, Clone)]
pub enum Value {
    /// An empty value, `~` or `null`.
    Null,
    /// A scalar other than null, as text.
    Text(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, with its entries in file order. Keys are unique.
    Map(Vec<Entry>),
}

/// One key of a mapping.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// Where the key is.
    pub key_at: At,
    /// The value.
    pub node: Node,
}

impl Node {
    /// The value of a key of a mapping, or the item of a list at an index.
    pub fn child(&self, key: &str) -> Option<&Node> {
        match &self.value {
            Value::Map(entries) => Some(&entries.iter().find(|entry| entry.key == key)?.node),
            Value::List(items) => items.get(key.parse::<usize>().ok()?),
            _ => None,
        }
    }

    /// For messages: what kind of value this is, with the text of a scalar.
    pub fn describe(&self) -> String {
        match &self.value {
            Value::Null => "nothing".into(),
            Value::Text(text) => format!("{text:?}"),
            Value::List(_) => "a list".into(),
            Value::Map(_) => "a mapping".into(),
        }
    }
}

/// Parses one document. Empty input is parsed as null.
///
/// # Errors
/// Fails at the first syntax error, duplicate key, unknown anchor or second document.
pub fn parse(text: &str) -> Result<Node, (At, String)> {
    parse_exactly(text).or_else(|problem| match insert_missing_spaces(text) {
        Some(text) => parse_exactly(&text),
        None => Err(problem),
    })
}

/// Inserts the spaces that YAML requires but Prometheus does not: before a comment that follows a
/// bracket or quote, and before a continuation line of a quoted string. Returns `None` if no space
/// is missing.
fn insert_missing_spaces(text: &str) -> Option<String> {
    let mut mended = text.to_owned();
    for _ in 0..(REPAIR_BYTES_MAX / text.len().max(1)).min(INSERTED_SPACES_MAX) {
        let error = Parser::new_from_str(&mended).find_map(Result::err);
        let error = error.filter(|error| {
            matches!(
                error.kind(),
                ErrorKind::CommentNotSeparated | ErrorKind::InvalidQuotedScalarIndent
            )
        });
        match error.and_then(|error| mended.char_indices().nth(error.marker().index())) {
            Some((offset, _)) => mended.insert(offset, ' '),
            _ => break,
        }
    }
    (mended.len() > text.len()).then_some(mended)
}

fn parse_exactly(text: &str) -> Result<Node, Problem> {
    let mut builder = Builder::new(text);
    let mut document = None;
    for next in Parser::new_from_str(text) {
        let (event, span) = next.map_err(|error| not_yaml(&error, text))?;
        let at = At::from(span.start);
        match event {
            Event::DocumentStart { .. } => builder = Builder::new(text),
            Event::DocumentEnd { .. } => {
                let root = builder.root.take();
                let is_empty = root
                    .as_ref()
                    .is_none_or(|root| matches!(root.value, Value::Null));
                match &document {
                    None => document = root,
                    // Ignore the empty document after a trailing `---`.
                    Some(_) if is_empty => {}
                    Some(_) => {
                        let at = root.map_or(at, |root| root.at);
                        return Err(problem(
                            at,
                            "a second document begins here, but only one is allowed: remove the \
                             `---` before it, or move it to a file of its own",
                        ));
                    }
                }
            }
            event => builder.take(event, at)?,
        }
    }
    Ok(document.unwrap_or(Node {
        at: At::default(),
        value: Value::Null,
    }))
}

impl From<Marker> for At {
    fn from(marker: Marker) -> Self {
        Self {
            line: marker.line() as u64,
            column: marker.col() as u64 + 1,
        }
    }
}

type Problem = (At, String);

fn problem(at: At, message: impl fmt::Display) -> Problem {
    (at, message.to_string())
}

fn not_yaml(error: &ScanError, text: &str) -> Problem {
    let mut message = error.info();
    // Text copied from a web page often has no-break spaces, which look like normal spaces.
    let mut lines = text.lines().take(error.marker().line());
    if let Some(index) = lines.position(|line| line.contains('\u{a0}')) {
        let line = index + 1;
        message += &format!("; line {line} has a no-break space (U+00A0): use a normal space");
    }
    problem(At::from(*error.marker()), message)
}

/// A node that has a YAML anchor (`&name`).
struct AnchoredNode {
    node: Node,
    size: Size,
}

/// The size of a node, including all its descendants.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    nodes: usize,
    /// The bytes of all scalars, keys included.
    bytes: usize,
    depth: usize,
}

/// A list or mapping that is still being parsed.
struct OpenCollection {
    at: At,
    /// The id of its anchor, or 0.
    anchor: usize,
    size: Size,
    content: Content,
}

enum Content {
    /// A sequence.
    List(Vec<Node>),
    Map(Mapping),
}

/// A mapping as far as it has been read.
#[derive(Default)]
struct Mapping {
    entries: Vec<Entry>,
    /// Whether each entry came from `<<`. An explicit key may replace such an entry.
    is_merged: Vec<bool>,
    /// The index of each key in `entries`, built only once there are many keys.
    key_indexes: AHashMap<String, usize>,
    /// The key whose value comes next.
    key: Option<Key>,
}

struct Key {
    text: String,
    at: At,
    is_merge: bool,
}

/// Builds the tree of one document from the events of the parser.
#[derive(Default)]
struct Builder {
    open: Vec<OpenCollection>,
    /// The anchored nodes, by anchor id.
    anchors: AHashMap<usize, AnchoredNode>,
    /// The number of nodes written in the document.
    nodes: usize,
    /// The number of nodes copied for anchors and aliases.
    copied_nodes: usize,
    copied_bytes: usize,
    copied_bytes_max: usize,
    root: Option<Node>,
}

impl Builder {
    fn new(text: &str) -> Self {
        Self {
            copied_bytes_max: COPIED_BYTES_MAX.min(COPIED_BYTES_FREE + COPIED_FACTOR * text.len()),
            ..Self::default()
        }
    }

    fn take(&mut self, event: Event<'_>, at: At) -> Result<(), Problem> {
        match event {
            Event::Scalar {
                value: text,
                style,
                anchor_id: anchor,
                tag,
                ..
            } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. });
                let value = scalar(&text, is_plain, tag.as_deref(), at)?;
                let is_merge = is_plain && text == "<<" && tag.is_none();
                let size = Size {
                    nodes: 1,
                    bytes: text.len(),
                    depth: 1,
                };
                self.add(Node { at, value }, size, anchor, is_merge)
            }
            Event::SequenceStart { anchor_id, .. } => {
                self.begin(at, anchor_id, Content::List(Vec::new()))
            }
            Event::MappingStart {
                anchor_id: anchor, ..
            } => self.begin(at, anchor, Content::Map(Mapping::default())),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end(),
            Event::Alias {
                anchor_id: anchor, ..
            } => {
                let Some(size) = self.anchors.get(&anchor).map(|anchored| anchored.size) else {
                    return Err(problem(at, "an anchor is used inside what it names"));
                };
                self.check_copies(at, size)?;
                let value = self.anchors[&anchor].node.value.clone();
                self.add(Node { at, value }, size, 0, false)
            }
            _ => Ok(()),
        }
    }

    fn begin(&mut self, at: At, anchor: usize, content: Content) -> Result<(), Problem> {
        self.open.push(OpenCollection {
            at,
            anchor,
            size: Size::default(),
            content,
        });
        self.check_depth(at, 0)
    }

    fn end(&mut self) -> Result<(), Problem> {
        let Some(open) = self.open.pop() else {
            return Ok(());
        };
        let value = match open.content {
            Content::List(items) => Value::List(items),
            Content::Map(mapping) => Value::Map(mapping.entries),
        };
        let size = Size {
            nodes: open.size.nodes + 1,
            bytes: open.size.bytes,
            depth: open.size.depth + 1,
        };
        self.add(Node { at: open.at, value }, size, open.anchor, false)
    }

    /// Adds a complete node to its parent.
    fn add(
        &mut self,
        node: Node,
        size: Size,
        anchor: usize,
        is_merge: bool,
    ) -> Result<(), Problem> {
        self.check_depth(node.at, size.depth)?;
        self.nodes += 1;
        if anchor != 0 {
            self.check_copies(node.at, size)?;
            let node = node.clone();
            self.anchors.insert(anchor, AnchoredNode { node, size });
        }
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return Ok(());
        };
        open.size.nodes += size.nodes;
        open.size.bytes += size.bytes;
        open.size.depth = open.size.depth.max(size.depth);
        match &mut open.content {
            Content::List(items) => items.push(node),
            Content::Map(mapping) => match mapping.key.take() {
                None => mapping.key = Some(key(node, is_merge)?),
                Some(key) if key.is_merge => mapping.merge(node)?,
                Some(key) => mapping.put(key, node)?,
            },
        }
        Ok(())
    }

    /// Limits the depth, because dropping and cloning a tree are recursive.
    fn check_depth(&self, at: At, depth: usize) -> Result<(), Problem> {
        if self.open.len() + depth > DEPTH_MAX {
            let message = format!("more than {DEPTH_MAX} lists and mappings inside each other");
            return Err(problem(at, message));
        }
        Ok(())
    }

    /// Limits the expansion of aliases, which can be exponential.
    fn check_copies(&mut self, at: At, size: Size) -> Result<(), Problem> {
        self.copied_bytes += size.bytes;
        if self.copied_bytes > self.copied_bytes_max {
            let most = self.copied_bytes_max;
            let message = format!(
                "aliases (`*name`) expand to more than {most} bytes; repeat long texts less often"
            );
            return Err(problem(at, message));
        }
        self.copied_nodes += size.nodes;
        let nodes = self.nodes + self.copied_nodes;
        let share = self.copied_nodes as f64 / nodes as f64;
        if nodes <= 1_000 || share <= copied_share_max(nodes) {
            return Ok(());
        }
        let message = "aliases (`*name`) expand to too many values; write some of them out";
        Err(problem(at, message))
    }
}

/// The largest fraction of `nodes` that may be copies made for anchors and aliases.
fn copied_share_max(nodes: usize) -> f64 {
    const SMALL_DOCUMENT_NODES: f64 = 400_000.0;
    const LARGE_DOCUMENT_NODES: f64 = 4_000_000.0;
    let more =
        (nodes as f64 - SMALL_DOCUMENT_NODES) / (LARGE_DOCUMENT_NODES - SMALL_DOCUMENT_NODES);
    0.99 - 0.89 * more.clamp(0.0, 1.0)
}

fn scalar(text: &str, is_plain: bool, tag: Option<&Tag>, at: At) -> Result<Value, Problem> {
    let tag = tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"));
    let is_nothing = || matches!(text, "" | "~" | "null" | "Null" | "NULL");
    match tag.as_deref() {
        Some("binary") => {
            let bytes = BASE64_STANDARD.decode(text.split_ascii_whitespace().collect::<String>());
            let bytes = bytes.map_err(|_| problem(at, "`!!binary` needs a value in base64"))?;
            let text = String::from_utf8(bytes);
            let text =
                text.map_err(|_| problem(at, "`!!binary` holds bytes that are not UTF-8"))?;
            Ok(Value::Text(text))
        }
        Some("str") => Ok(Value::Text(text.to_owned())),
        _ if is_plain && is_nothing() => Ok(Value::Null),
        _ => Ok(Value::Text(text.to_owned())),
    }
}

fn key(node: Node, is_merge: bool) -> Result<Key, Problem> {
    let text = match node.value {
        Value::Null => String::new(),
        Value::Text(text) => text,
        Value::List(_) | Value::Map(_) => {
            let message = format!("a key must be a text, not {}", node.describe());
            return Err(problem(node.at, message));
        }
    };
    Ok(Key {
        text,
        at: node.at,
        is_merge,
    })
}

impl Mapping {
    fn index_of(&self, key: &str) -> Option<usize> {
        if self.key_indexes.is_empty() {
            return self.entries.iter().position(|entry| entry.key == key);
        }
        self.key_indexes.get(key).copied()
    }

    /// Adds an explicit key, as opposed to one merged with `<<`.
    fn put(&mut self, key: Key, node: Node) -> Result<(), Problem> {
        match self.index_of(&key.text) {
            Some(index) if !self.is_merged[index] => {
                let message = format!("duplicate mapping key: {}", key.text);
                Err(problem(key.at, message))
            }
            index => {
                let entry = Entry {
                    key: key.text,
                    key_at: key.at,
                    node,
                };
                self.set(index, entry, false);
                Ok(())
            }
        }
    }

    /// Merges the value of `<<`, replacing existing keys. In a list of mappings the first wins.
    fn merge(&mut self, node: Node) -> Result<(), Problem> {
        let at = node.at;
        let wrong = || problem(at, "`<<` takes a mapping or a list of mappings");
        match node.value {
            Value::Map(entries) => {
                for entry in entries {
                    self.set(self.index_of(&entry.key), entry, true);
                }
                Ok(())
            }
            Value::List(items) => {
                for item in items.into_iter().rev() {
                    match item.value {
                        Value::Map(_) => self.merge(item)?,
                        _ => return Err(wrong()),
                    }
                }
                Ok(())
            }
            _ => Err(wrong()),
        }
    }

    fn set(&mut self, index: Option<usize>, entry: Entry, is_merged: bool) {
        if let Some(index) = index {
            self.entries[index] = entry;
            self.is_merged[index] = is_merged;
            return;
        }
        let index = self.entries.len();
        if index == INDEXED_KEYS_MIN {
            let keys = self.entries.iter().map(|entry| entry.key.clone());
            self.key_indexes = keys.zip(0..).collect();
        }
        if index >= INDEXED_KEYS_MIN {
            self.key_indexes.insert(entry.key.clone(), index);
        }
        self.entries.push(entry);
        self.is_merged.push(is_merged);
    }
}

#[cfg(test)]
mod tests;
