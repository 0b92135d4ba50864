//! A compact encoding that stores the fields of one Kubernetes object in a few hundred bytes.
//!
//! A record is a sequence of fields: first those of the object as a whole, then sections such as
//! one for each port. The *template* holds their order, their keys and the values that similar
//! objects have in common, so the pods of a deployment share one template. Only the remaining
//! values are stored per record.

use super::field::Field;
use super::resource::Resource;
use ahash::AHashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A flag in a field's tag byte. It means that the value is in the record's own buffer, not in the
/// template that the record shares with those of similar objects.
const OWN: u8 = 0x80;
/// Marks the start of a packed hexadecimal digest in a value. This byte never occurs in UTF-8.
const DIGEST: u8 = 0xff;
const DIGEST_DIGITS: usize = 64;
const HEX: &[u8; 16] = b"0123456789abcdef";

/// One version of a Kubernetes object, in compact encoding.
pub(crate) struct Record {
    pub(crate) resource: Resource,
    /// A sequence number that increases with each new record of a `Table`.
    pub(super) serial: u64,
    pub(super) target_count: u32,
    template: Arc<[u8]>,
    own: Box<[u8]>,
    is_outdated: AtomicBool,
}

/// The position of a field in a record. `Position::default()` is the start of the record.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    template: u32,
    own: u32,
}

/// One field with its key and value.
pub(super) struct Entry<'a> {
    pub(super) field: Field,
    pub(super) key: &'a [u8],
    value: &'a [u8],
}

impl Entry<'_> {
    pub(super) fn text(&self) -> String {
        let mut parts = self.value.splitn(2, |byte| *byte == DIGEST);
        let mut text = as_text(parts.next().unwrap_or_default()).to_owned();
        for byte in parts.next().unwrap_or_default() {
            text.extend([byte >> 4, byte & 15].map(|digit| char::from(HEX[usize::from(digit)])));
        }
        text
    }
}

impl Record {
    /// The key `NAMESPACE/NAME`. The namespace is empty for nodes and namespaces.
    pub(crate) fn key(&self) -> &str {
        as_text(take(&self.own, &mut 0))
    }

    pub(crate) fn namespace(&self) -> &str {
        split_key(self.key()).0
    }

    /// Returns an object-level field, one outside any section; empty if it is absent.
    pub(crate) fn get(&self, field: Field) -> &str {
        self.get_in(Position::default(), field)
    }

    /// Returns a field of `section`; empty if it is absent. Do not use it for values that may end
    /// in a SHA-256 digest, such as container IDs, because the digest is stored in binary.
    pub(super) fn get_in(&self, section: Position, field: Field) -> &str {
        let found = self.entries(section).find(|entry| entry.field == field);
        found.map_or("", |entry| as_text(entry.value))
    }

    /// Iterates over the fields from `at` to the start of the next section.
    pub(super) fn entries(&self, mut at: Position) -> impl Iterator<Item = Entry<'_>> {
        std::iter::from_fn(move || {
            self.next(&mut at)
                .filter(|entry| !entry.field.begins_section())
        })
    }

    /// The type and position of each section.
    pub(super) fn sections(&self) -> impl Iterator<Item = (Field, Position)> {
        let mut at = Position::default();
        let fields = std::iter::from_fn(move || Some((self.next(&mut at)?.field, at)));
        fields.filter(|(field, _)| field.begins_section())
    }

    fn next(&self, at: &mut Position) -> Option<Entry<'_>> {
        let byte = *self.template.get(at.template as usize)?;
        at.template += 1;
        let field = Field::from_byte(byte & !OWN);
        let key = match field.has_key() {
            true => take(&self.template, &mut at.template),
            false => &[],
        };
        let value = match byte & OWN {
            0 => take(&self.template, &mut at.template),
            _ => take(&self.own, &mut at.own),
        };
        Some(Entry { field, key, value })
    }

    /// An approximate upper bound on the record's memory use. For endpoints it includes the targets
    /// built from each pair of address and port.
    pub(crate) fn bytes(&self) -> usize {
        let count = |wanted| {
            self.sections()
                .filter(|(field, _)| *field == wanted)
                .count()
        };
        size_of::<Self>()
            + self.template.len()
            + self.own.len()
            + 16 * count(Field::Port) * count(Field::Member)
    }

    /// A record with the same fields, for another table.
    pub(super) fn copy(&self) -> Self {
        Self {
            template: self.template.clone(),
            own: self.own.clone(),
            is_outdated: AtomicBool::new(false),
            ..*self
        }
    }

    pub(super) fn has_same_fields(&self, other: &Self) -> bool {
        self.own == other.own && self.template == other.template
    }

    /// Whether the object has been changed or deleted since this record was built.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Relaxed)
    }

    pub(super) fn set_outdated(&self) {
        self.is_outdated.store(true, Relaxed);
    }
}

/// The namespace and the name in a key.
pub(super) fn split_key(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or_default()
}

/// Builds the records of one `Store`, one at a time, and deduplicates their templates (the parts
/// that similar objects share).
#[derive(Default)]
pub(crate) struct Writer {
    template: Vec<u8>,
    own: Vec<u8>,
    templates: AHashSet<Arc<[u8]>>,
    /// When the number of templates (the parts that similar records share) reaches this value, the
    /// unused ones are freed.
    sweep_at: usize,
}

impl Writer {
    /// Adds a value that similar objects probably have too. It goes into the template, the part of
    /// the record that they share.
    pub(super) fn shared(&mut self, field: Field, value: &str) {
        self.add(field, "", value, false);
    }

    /// Adds a value that is specific to this object. The first field added in this way must be
    /// [`Field::Key`].
    pub(super) fn own(&mut self, field: Field, value: &str) {
        self.add(field, "", value, true);
    }

    pub(super) fn begin(&mut self, section: Field) {
        self.template.extend([section as u8, 0]);
    }

    pub(super) fn add(&mut self, field: Field, key: &str, value: &str, is_own: bool) {
        if value.is_empty() && !field.has_key() {
            return;
        }
        self.template
            .push(field as u8 | if is_own { OWN } else { 0 });
        if field.has_key() {
            put(&mut self.template, key.as_bytes());
        }
        let may_hold_digest = matches!(field, Field::ContainerId | Field::Annotation);
        let packed = may_hold_digest
            .then(|| pack_digest(value.as_bytes()))
            .flatten();
        let buffer = if is_own {
            &mut self.own
        } else {
            &mut self.template
        };
        put(buffer, packed.as_deref().unwrap_or(value.as_bytes()));
    }

    pub(super) fn finish(&mut self, resource: Resource, has_targets: bool) -> Record {
        if self.templates.len() >= self.sweep_at {
            self.templates
                .retain(|template| Arc::strong_count(template) > 1);
            self.sweep_at = self.templates.len() * 5 / 4 + 16;
        }
        let template = self
            .templates
            .get(&*self.template)
            .cloned()
            .unwrap_or_else(|| {
                let template = Arc::<[u8]>::from(&*self.template);
                self.templates.insert(template.clone());
                template
            });
        let mut record = Record {
            resource,
            serial: 0,
            target_count: 0,
            template,
            own: self.own.as_slice().into(),
            is_outdated: AtomicBool::new(false),
        };
        if has_targets {
            record.target_count = record
                .sections()
                .filter(|(field, _)| *field == Field::Target)
                .count() as u32;
        }
        self.template.clear();
        self.own.clear();
        record
    }
}

/// Packs a hexadecimal SHA-256 digest at the end of `value` into 32 bytes. Container IDs are the
/// largest part of a pod's record.
fn pack_digest(value: &[u8]) -> Option<Vec<u8>> {
    let (prefix, digits) = value.split_at(value.len().checked_sub(DIGEST_DIGITS)?);
    let digit = |byte: u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut digest = [0; DIGEST_DIGITS / 2];
    for (byte, pair) in digest.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some([prefix, &[DIGEST], &digest].concat())
}

/// Appends `bytes`, prefixed with their length as a varint.
fn put(buffer: &mut Vec<u8>, bytes: &[u8]) {
    let mut length = bytes.len();
    while length >= 0x80 {
        buffer.push(length as u8 | 0x80);
        length >>= 7;
    }
    buffer.push(length as u8);
    buffer.extend_from_slice(bytes);
}

/// Reads the length-prefixed bytes at offset `at`, as [`put`] wrote them, and advances `at` past
/// them.
fn take<'a>(buffer: &'a [u8], at: &mut u32) -> &'a [u8] {
    let (mut length, mut shift) = (0, 0);
    loop {
        let byte = buffer[*at as usize];
        *at += 1;
        length |= u32::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            *at += length;
            return &buffer[(*at - length) as usize..*at as usize];
        }
    }
}

fn as_text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(writer: &mut Writer, key: &str, annotation: &str, is_own: bool) -> Record {
        writer.own(Field::Key, key);
        writer.add(Field::Annotation, "a", annotation, is_own);
        writer.shared(Field::PodPhase, "Running");
        writer.finish(Resource::Pod, true)
    }

    #[test]
    fn values_of_any_length_and_digests_are_read_back() {
        let mut writer = Writer::default();
        for length in [0, 1, 63, 64, 65, 127, 128, 20_000] {
            for (part, is_own) in [("f", true), ("F", true), ("0a", false), ("é", false)] {
                let value = part.repeat(length);
                let record = record(&mut writer, "n/p", &value, is_own);
                let texts: Vec<_> = record
                    .entries(Position::default())
                    .map(|one| one.text())
                    .collect();
                assert_eq!(texts, ["n/p", &value, "Running"]);
            }
        }
    }

    #[test]
    fn templates_are_shared_and_freed() {
        let mut writer = Writer::default();
        let first = record(&mut writer, "n/a", "1", true);
        for rollout in 0..1000 {
            record(&mut writer, "n/x", &rollout.to_string(), false);
        }
        assert!(writer.templates.len() < 20);
        assert!(Arc::ptr_eq(
            &first.template,
            &record(&mut writer, "n/b", "2", true).template
        ));
    }
}
