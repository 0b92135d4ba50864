//! Collects the JSON of several objects of a list, so that another thread can read them.

use super::json::Parser;
use super::read::{self, ParsedObject};
use super::record::Writer;
use super::resource::Resource;

/// The size at which a batch is full. Parsing this much takes about two milliseconds, far longer
/// than handing it to a thread.
const FULL_BYTES: usize = 256 << 10;

/// Consecutive objects of one list.
#[derive(Default)]
pub(crate) struct Batch {
    text: Vec<u8>,
    lens: Vec<usize>,
}

impl Batch {
    pub(crate) fn push(&mut self, object: &[u8]) {
        self.text.extend_from_slice(object);
        self.lens.push(object.len());
    }

    pub(crate) fn is_full(&self) -> bool {
        self.text.len() >= FULL_BYTES
    }

    pub(crate) fn is_oversized(&self) -> bool {
        self.text.len() >= 4 * FULL_BYTES
    }

    /// Reads the objects in order. Their records share templates only with each other.
    pub(crate) fn read(mut self, resource: Resource) -> Result<Vec<ParsedObject>, String> {
        let mut parser = Parser::new();
        let mut writer = Writer::default();
        let mut all = Vec::with_capacity(self.lens.len());
        let mut rest = &mut self.text[..];
        for len in self.lens {
            let text;
            (text, rest) = rest.split_at_mut(len);
            all.push(parser.read(text, |object| read::object(resource, object, &mut writer))?);
        }
        Ok(all)
    }
}
