//! Splits a streamed list or watch response into objects. It streams because a list of all pods can
//! be gigabytes.

use serde_json::Value;

/// The size limit for one object: ten times etcd's default limit.
pub(crate) const OBJECT_BYTES_MAX: usize = 16 << 20;

/// The lowest bit of each byte of a word.
const LOW_BITS: u64 = u64::from_le_bytes([1; 8]);

/// Incrementally extracts the JSON objects at one nesting depth of a byte stream.
#[derive(Default)]
pub(crate) struct Splitter {
    object_depth: usize,
    depth: usize,
    is_in_array: bool,
    is_in_object: bool,
    is_in_string: bool,
    is_escaped: bool,
    object: Vec<u8>,
    /// The input outside the extracted objects, such as a list's `metadata`.
    envelope: Vec<u8>,
}

impl Splitter {
    /// Creates a splitter for a list: `{"metadata": {..}, "items": [{..}, {..}]}`.
    pub(crate) fn of_list() -> Self {
        Self {
            object_depth: 2,
            ..Self::default()
        }
    }

    /// Creates a splitter for a watch, which is a stream of event objects.
    pub(crate) fn of_watch() -> Self {
        Self {
            is_in_array: true,
            ..Self::default()
        }
    }

    /// Consumes `input` up to the end of the next object and returns that object, or `None` if more
    /// input is needed.
    pub(crate) fn next(&mut self, input: &mut &[u8]) -> Result<Option<&mut [u8]>, String> {
        if self.object.len().max(self.envelope.len()) > OBJECT_BYTES_MAX {
            return Err(format!("an object has more than {OBJECT_BYTES_MAX} bytes"));
        }
        while !self.is_in_object {
            let Some(&byte) = input.split_off_first() else {
                return Ok(None);
            };
            self.scan_envelope(byte)?;
        }
        let end = self.find_end(input);
        let (part, rest) = input.split_at(end.map_or(input.len(), |end| end + 1));
        self.object.extend_from_slice(part);
        *input = rest;
        self.is_in_object = end.is_none();
        Ok(end.map(|_| self.object.as_mut_slice()))
    }

    fn scan_envelope(&mut self, byte: u8) -> Result<(), String> {
        if self.is_in_array && self.depth == self.object_depth {
            match byte {
                b'{' => {
                    self.is_in_object = true;
                    self.object.clear();
                    self.object.push(byte);
                }
                b']' if self.depth > 0 => {
                    self.is_in_array = false;
                    self.envelope.push(byte);
                }
                b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
                _ => return Err("the response is not the JSON of Kubernetes objects".into()),
            }
        } else {
            self.is_in_array = byte == b'[' && !self.is_in_string && self.depth == 1;
            self.envelope.push(byte);
        }
        self.step(byte);
        Ok(())
    }

    /// Follows `bytes` up to the end of the open object, and returns the index of its last byte.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        (0..)
            .step_by(8)
            .zip(bytes.chunks(8))
            .find_map(|(at, part)| {
                if self.skip(part) {
                    return None;
                }
                let is_end = |byte: &u8| self.step(*byte) && self.depth == self.object_depth;
                Some(at + part.iter().position(is_end)?)
            })
    }

    /// Does what `step` does for eight bytes at once, unless they have an escape or may end the
    /// object. Returns whether it did.
    #[inline(always)]
    fn skip(&mut self, bytes: &[u8]) -> bool {
        let Ok(word) = bytes.try_into().map(u64::from_le_bytes) else {
            return false;
        };
        // Multiplying by `LOW_BITS` gives prefix sums: each byte becomes the sum of itself and all
        // bytes before it.
        let sums = |flags: u64| flags.wrapping_mul(LOW_BITS);
        let in_string = sums(equal_bytes(word, b'"') + u64::from(self.is_in_string));
        // Braces and brackets differ only in bit 5, so setting it counts both at once.
        let count = |brace| sums(equal_bytes(word | LOW_BITS << 5, brace) & !in_string) >> 56;
        let opened = count(b'{') as usize;
        let closed = count(b'}') as usize;
        let is_plain = !self.is_escaped && equal_bytes(word, b'\\') == 0;
        let can_skip = is_plain && self.depth > self.object_depth + closed;
        if can_skip {
            self.depth = self.depth + opened - closed;
            self.is_in_string = in_string >> 56 & 1 == 1;
        }
        can_skip
    }

    /// Tracks string and nesting state. Returns whether `byte` closes an object or an array.
    #[inline(always)]
    fn step(&mut self, byte: u8) -> bool {
        if self.is_in_string {
            self.is_in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return false;
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Returns the list's `metadata`. Call it after the whole body has been consumed.
    pub(crate) fn list_metadata(&self) -> Result<Value, String> {
        let list: Value = serde_json::from_slice(&self.envelope)
            .map_err(|cause| format!("the list is incomplete or not JSON: {cause}"))?;
        match list.get("items").is_some() && list["metadata"]["resourceVersion"].is_string() {
            true => Ok(list["metadata"].clone()),
            false => Err("the response is not a list of Kubernetes objects".into()),
        }
    }
}

/// A word with 1 in each byte in which `word` has `byte`, and 0 in the others.
#[inline(always)]
fn equal_bytes(word: u64, byte: u8) -> u64 {
    let different = word ^ (LOW_BITS * u64::from(byte));
    let low_seven = LOW_BITS * 0x7f;
    !(((different & low_seven) + low_seven) | different) >> 7 & LOW_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEMS: [&str; 2] = [r#"{"a":"}\"]\\","b":[{},[]]}"#, "{}"];

    fn list() -> String {
        let metadata = r#"{"resourceVersion":"7","x":{"y":[{}]}}"#;
        format!(
            r#"{{"kind":"[{{","items": [{}],"metadata":{metadata}}}"#,
            ITEMS.join(",\n ")
        )
    }

    fn split(text: &str, piece_bytes: usize) -> Result<Vec<String>, String> {
        let mut splitter = Splitter::of_list();
        let mut items = Vec::new();
        for mut piece in text.as_bytes().chunks(piece_bytes) {
            while let Some(item) = splitter.next(&mut piece)? {
                items.push(String::from_utf8_lossy(item).into_owned());
            }
        }
        splitter.list_metadata().map(|_| items)
    }

    #[test]
    fn a_list_gives_its_items_however_it_arrives_and_no_part_of_it_is_a_list() {
        let list = list();
        for bytes in 1..list.len() {
            assert_eq!(split(&list, bytes).unwrap(), ITEMS);
            assert!(split(&list[..bytes], 7).is_err());
        }
    }

    #[test]
    fn an_item_ends_where_it_should_wherever_its_special_bytes_fall_in_a_word() {
        let values = [
            r#""}]}""#,
            r#""\"}}\\""#,
            r#""{[é[""#,
            r#"[[[{"":[]}]]]"#,
            r#""""#,
        ];
        for (first, second) in values
            .iter()
            .flat_map(|value| values.map(|two| (value, two)))
        {
            for pad in 0..16 {
                let item = format!(r#"{{"{}":{first},"b":{{"c":{second}}}}}"#, "a".repeat(pad));
                let metadata = r#""metadata":{"resourceVersion":"7"}"#;
                let list = format!(r#"{{"items":[{item},{item}],{metadata}}}"#);
                for bytes in [9, 23, list.len()] {
                    assert_eq!(split(&list, bytes).unwrap(), [&*item; 2]);
                }
            }
        }
    }

    #[test]
    fn other_answers_are_not_taken_for_an_empty_list() {
        for text in [
            "",
            "{}",
            "[]",
            "}}]",
            "<html>",
            r#"{"items":[1]}"#,
            r#"{"items":[]}"#,
        ] {
            assert!(split(text, 3).is_err(), "{text}");
        }
    }
}
