//! Reads, checks and writes a series' labels in the wire form of remote write 1.0.

use crate::Refusal;
use ringscrape_exposition::protobuf::{Fields, Malformed, field_len, put_bytes, put_varint};
use std::collections::BTreeMap;

/// The most bytes of labels in one series.
const SERIES_BYTES_MAX: usize = 1 << 20;
/// The most bytes of extra labels, which each sample of a request gets.
const EXTRA_BYTES_MAX: usize = 4 << 10;
/// How much of a series an error shows.
const ERROR_TEXT_BYTES_MAX: usize = 300;

pub(crate) type Label<'a> = (&'a [u8], &'a [u8]);

#[inline]
pub(crate) fn put(out: &mut Vec<u8>, (name, value): Label<'_>) {
    out.push(0x0a);
    put_varint(out, (field_len(name.len()) + field_len(value.len())) as u64);
    put_bytes(out, 0x0a, name);
    put_bytes(out, 0x12, value);
}

/// The labels that the URL parameter `extra_label` adds to all series of a request, as in vmagent.
#[derive(Debug, Default)]
pub struct ExtraLabels(BTreeMap<String, String>);

impl ExtraLabels {
    /// Reads the values of the parameter `extra_label`. The last one for a name counts.
    ///
    /// # Errors
    /// A value is not of the form `NAME=VALUE`, or the labels are too large.
    pub fn new(values: impl Iterator<Item = impl AsRef<str>>) -> Result<Self, Refusal> {
        let parse = |text: &str| match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => Ok((name.into(), value.into())),
            _ => Err(Refusal::Malformed(format!(
                "extra_label {:?} is not of the form NAME=VALUE",
                &text[..text.floor_char_boundary(ERROR_TEXT_BYTES_MAX)]
            ))),
        };
        let labels = values.map(|text| parse(text.as_ref()));
        let labels = Self(labels.collect::<Result<_, _>>()?);
        match labels.encoded().len() > EXTRA_BYTES_MAX {
            true => Err(Refusal::TooLarge("4 KiB in extra_label")),
            false => Ok(labels),
        }
    }

    /// The labels in wire format. Their hash distinguishes equal series in requests with different
    /// extra labels.
    pub(crate) fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.iter().for_each(|label| put(&mut out, label));
        out
    }

    fn iter(&self) -> impl Iterator<Item = Label<'_>> {
        self.0
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
    }
}

/// The labels of one series or exemplar, sorted, and without those whose value is empty.
pub(crate) struct Labels<'a>(pub(crate) Vec<Label<'a>>);

impl<'a> Labels<'a> {
    /// Reads the labels of a message, and skips its other fields.
    pub(crate) fn read(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut all = Vec::with_capacity(16);
        for field in Fields::new(message) {
            let (1, content) = field? else { continue };
            let mut label = Label::default();
            for field in Fields::new(content.bytes()?) {
                match field? {
                    (1, name) => label.0 = name.bytes()?,
                    (2, value) => label.1 = value.bytes()?,
                    _ => {}
                }
            }
            // More labels than this are above the size limit anyway.
            if !label.1.is_empty() && all.len() < SERIES_BYTES_MAX / 4 {
                all.push(label);
            }
        }
        all.sort_unstable();
        Ok(Self(all))
    }

    /// Adds the extra labels, replacing any with the same names. Returns whether there are any
    /// extra labels.
    pub(crate) fn add_extra(&mut self, extra: &'a ExtraLabels) -> bool {
        if !extra.0.is_empty() {
            let is_replaced =
                |name| str::from_utf8(name).is_ok_and(|name| extra.0.contains_key(name));
            self.0.retain(|label| !is_replaced(label.0));
            self.0
                .extend(extra.iter().filter(|label| !label.1.is_empty()));
            self.0.sort_unstable();
        }
        !extra.0.is_empty()
    }

    /// Replaces the content of `out` with the labels.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        self.0.iter().for_each(|label| put(out, *label));
    }

    /// The value of a label, which is empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &'a [u8] {
        let found = self.0.iter().find(|label| label.0 == name.as_bytes());
        found.map_or(&[], |label| label.1)
    }

    /// Why a series with these labels is invalid, or `None` if it is valid. `len` is the size of
    /// the encoded labels.
    pub(crate) fn problem(&self, len: usize) -> Option<&'static str> {
        let is_text = |bytes: &[u8]| bytes.is_ascii() || str::from_utf8(bytes).is_ok();
        if len > SERIES_BYTES_MAX {
            Some("has more than 1 MiB of labels")
        } else if self.get("__name__").is_empty() {
            Some("has no metric name")
        } else if self.0[0].0.is_empty() {
            Some("has a label without a name")
        } else if self.0.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            Some("has a label twice")
        } else if !self
            .0
            .iter()
            .all(|label| is_text(label.0) && is_text(label.1))
        {
            Some("has a label that is not UTF-8")
        } else {
            None
        }
    }

    /// Formats the labels for an error message, on one line and truncated.
    pub(crate) fn abbreviated(&self) -> String {
        let escaped = |bytes: &[u8]| {
            text(&bytes[..bytes.len().min(ERROR_TEXT_BYTES_MAX)])
                .escape_debug()
                .to_string()
        };
        let pair = |label: &Label<'_>| format!("{}=\"{}\"", escaped(label.0), escaped(label.1));
        let all = Vec::from_iter(self.0.iter().take(ERROR_TEXT_BYTES_MAX).map(pair)).join(", ");
        format!(
            "{{{}}}",
            &all[..all.floor_char_boundary(ERROR_TEXT_BYTES_MAX)]
        )
    }
}

/// Converts bytes to text, replacing invalid UTF-8. Use it only for text that does not identify a
/// series, such as help texts and exemplar labels.
pub(crate) fn text(bytes: &[u8]) -> Box<str> {
    String::from_utf8_lossy(bytes).into()
}
