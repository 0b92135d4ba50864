//! The symbol table of a remote write 2.0 request: interns strings and numbers them.

use super::TAG_SYMBOL;
use crate::encode::wire::put_bytes;
use ahash::AHashMap;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug, Clone, Copy)]
struct Symbol {
    /// The offset at which the symbol's string starts in the encoded table, `Symbols::fields`.
    start: u32,
    end: u32,
}

/// A symbol table. Symbol 0 is always the empty string.
#[derive(Debug)]
pub(super) struct Symbols {
    /// The encoded protobuf `symbols` fields, in order of symbol number.
    fields: Vec<u8>,
    symbols: Vec<Symbol>,
    /// Symbol numbers by the hash of their string.
    numbers: AHashMap<u64, u32>,
    /// Symbol numbers of strings whose hash collides with another symbol's.
    colliding: AHashMap<Box<str>, u32>,
}

impl Default for Symbols {
    fn default() -> Self {
        Self::new()
    }
}

impl Symbols {
    pub(super) fn new() -> Self {
        let mut new = Self {
            fields: Vec::new(),
            symbols: Vec::new(),
            numbers: AHashMap::new(),
            colliding: AHashMap::new(),
        };
        new.clear();
        new
    }

    /// Forgets all but the empty symbol.
    pub(super) fn clear(&mut self) {
        self.fields.clear();
        self.symbols.clear();
        self.numbers.clear();
        self.colliding.clear();
        self.number("");
    }

    /// All symbols as fields of a request.
    pub(super) fn fields(&self) -> &[u8] {
        &self.fields
    }

    /// Interns `text` and returns its symbol number.
    pub(super) fn number(&mut self, text: &str) -> u32 {
        self.number_with_hash(xxh3_64(text.as_bytes()), text)
    }

    /// Like `number`, with a precomputed hash.
    fn number_with_hash(&mut self, hash: u64, text: &str) -> u32 {
        if let Some(number) = self.numbers.get(&hash).copied() {
            let known = self.symbols[number as usize];
            if self.fields[known.start as usize..known.end as usize] == *text.as_bytes() {
                return number;
            }
            if let Some(number) = self.colliding.get(text).copied() {
                return number;
            }
            let number = self.add(text);
            self.colliding.insert(text.into(), number);
            return number;
        }
        let number = self.add(text);
        self.numbers.insert(hash, number);
        number
    }

    fn add(&mut self, text: &str) -> u32 {
        let number = self.symbols.len() as u32;
        put_bytes(&mut self.fields, TAG_SYMBOL, text.as_bytes());
        let end = self.fields.len();
        self.symbols.push(Symbol {
            start: (end - text.len()) as u32,
            end: end as u32,
        });
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_one_number_also_if_their_hashes_are_equal() {
        let mut symbols = Symbols::new();
        assert_eq!(symbols.number(""), 0);
        assert_eq!(symbols.number_with_hash(7, "a"), 1);
        assert_eq!(symbols.number_with_hash(7, "b"), 2);
        assert_eq!(symbols.number_with_hash(7, "a"), 1);
        assert_eq!(symbols.number_with_hash(7, "b"), 2);
        assert_eq!(symbols.number_with_hash(7, ""), 3, "a third one");
        assert_eq!(symbols.fields(), b"\x22\x00\x22\x01a\x22\x01b\x22\x00");
        symbols.clear();
        assert_eq!(symbols.fields(), b"\x22\x00");
    }
}
