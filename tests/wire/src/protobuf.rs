//! Writes single protobuf fields, of which tests put requests together.

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

/// A field with a text or a message.
pub fn bytes(field: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [
        &varint(field << 3 | 2),
        &varint(content.len() as u64),
        content,
    ]
    .concat()
}

/// A field with an integer.
pub fn number(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value as u64)].concat()
}

/// A field with the bits of a double.
pub fn double(field: u64, bits: u64) -> Vec<u8> {
    [&varint(field << 3 | 1)[..], &bits.to_le_bytes()].concat()
}

/// The labels of a series or an exemplar of remote write 1.0.
pub fn labels(all: &[(&str, &str)]) -> Vec<u8> {
    let label = |(name, value): &(&str, &str)| bytes(1, [bytes(1, name), bytes(2, value)].concat());
    all.iter().flat_map(label).collect()
}

/// A sample of either version, from the bits of its value and its timestamp.
pub fn sample(&(bits, at_ms): &(u64, i64)) -> Vec<u8> {
    bytes(2, [double(1, bits), number(2, at_ms)].concat())
}

/// A series of remote write 1.0. Any number of them in a row are a request.
pub fn series(pairs: &[(&str, &str)], samples: &[(u64, i64)]) -> Vec<u8> {
    bytes(
        1,
        [labels(pairs), samples.iter().flat_map(sample).collect()].concat(),
    )
}
