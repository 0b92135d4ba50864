//! Writes the variable-length integers of protobuf.
//!
//! Source: <https://protobuf.dev/programming-guides/encoding/>.

/// The length of `value` as a varint, in bytes.
#[inline]
pub fn varint_len(value: u64) -> usize {
    // Each byte holds 7 bits. `| 1` makes the value 0 take one byte rather than none.
    ((70 - (value | 1).leading_zeros()) / 7) as usize
}

/// Appends `value` as a varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    let mut bytes = [0_u8; 10];
    let mut len = 0;
    while value >= 0x80 {
        bytes[len] = value as u8 | 0x80;
        value >>= 7;
        len += 1;
    }
    bytes[len] = value as u8;
    out.extend_from_slice(&bytes[..=len]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seven_bits_go_into_each_byte_lowest_first() {
        let most = [[0xff; 9].as_slice(), &[1]].concat();
        let cases: [(u64, &[u8]); 5] = [
            (0, &[0]),
            (127, &[0x7f]),
            (128, &[0x80, 1]),
            (150, &[0x96, 1]),
            (u64::MAX, &most),
        ];
        for (value, expected) in cases {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!((&out[..], varint_len(value)), (expected, expected.len()));
        }
    }
}
