//! Decodes the labels of one series from its block and its target.

use crate::definition::{Block, Target};

/// The labels of series `index` of a block, with the target's labels inserted. Returns `None` if
/// the bytes do not follow FORMAT.md or the target lacks a label.
pub fn series_labels<'a>(
    block: &'a Block,
    index: u32,
    target: &'a Target,
) -> Option<Vec<(&'a str, &'a str)>> {
    let block = block.labels.pin();
    let (range, holes) = block.entry(index);
    let mut labels = Vec::new();
    let mut at = range.start;
    for hole in holes {
        let end = hole.offset as usize;
        take_labels(block.bytes.get(at..end)?, &mut labels)?;
        let (name, value) = target.labels.get(usize::from(hole.target_label))?;
        labels.push((&**name, &**value));
        at = end;
    }
    take_labels(block.bytes.get(at..range.end)?, &mut labels)?;
    Some(labels)
}

/// Parses protobuf labels of the form `0a len { 0a len name 12 len value }` into `labels`.
fn take_labels<'a>(mut bytes: &'a [u8], labels: &mut Vec<(&'a str, &'a str)>) -> Option<()> {
    while !bytes.is_empty() {
        let mut label = take_field(&mut bytes, 0x0a)?;
        let name = take_field(&mut label, 0x0a)?;
        let value = take_field(&mut label, 0x12)?;
        labels.push((
            std::str::from_utf8(name).ok()?,
            std::str::from_utf8(value).ok()?,
        ));
    }
    Some(())
}

fn take_field<'a>(bytes: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (first, mut rest) = bytes.split_first()?;
    if *first != tag {
        return None;
    }
    let mut len = 0usize;
    for shift in (0..35).step_by(7) {
        let (byte, after) = rest.split_first()?;
        rest = after;
        len |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            let (field, after) = rest.split_at_checked(len)?;
            *bytes = after;
            return Some(field);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::{BlockEntry, BlockLabels, Hole};

    fn field(tag: u8, content: &[u8]) -> Vec<u8> {
        let head = match content.len() {
            len @ ..0x80 => vec![tag, len as u8],
            len => vec![tag, len as u8 | 0x80, (len >> 7) as u8],
        };
        [&head, content].concat()
    }

    fn label(name: &str, value: &str) -> Vec<u8> {
        let parts = [field(0x0a, name.as_bytes()), field(0x12, value.as_bytes())];
        field(0x0a, &parts.concat())
    }

    #[test]
    fn labels_of_the_target_stand_in_their_holes() {
        let long = "v".repeat(200);
        let first = label("__name__", "up");
        let name = label("__name__", "x");
        let path = label("path", &long);
        let hole_at = first.len();
        let mut bytes = first.clone();
        bytes.extend([name.clone(), path].concat());
        let entry = |end: usize, holes_end| BlockEntry {
            bytes_end: end as u32,
            holes_end,
        };
        let labels = BlockLabels {
            entries: [entry(hole_at, 2), entry(bytes.len(), 3)].into(),
            holes: [(hole_at, 0), (hole_at, 1), (hole_at + name.len(), 1)]
                .map(|(offset, target_label)| Hole {
                    offset: offset as u32,
                    target_label,
                })
                .into(),
            bytes: bytes.into(),
        };
        let block = Block::new(labels, [].into());
        let pairs = [("instance", "h:1"), ("job", "j")];
        let target = Target::new(1, pairs.map(|(n, v)| (n.into(), v.into())).into());
        assert_eq!(
            series_labels(&block, 0, &target).unwrap(),
            [("__name__", "up"), ("instance", "h:1"), ("job", "j")]
        );
        assert_eq!(
            series_labels(&block, 1, &target).unwrap(),
            [("__name__", "x"), ("job", "j"), ("path", long.as_str())]
        );
        assert_eq!(series_labels(&block, 0, &Target::new(1, [].into())), None);
    }

    #[test]
    fn bytes_that_are_no_labels_are_refused() {
        let sound = label("a", "b");
        for cut in 1..sound.len() {
            let mut labels = Vec::new();
            assert_eq!(take_labels(&sound[..cut], &mut labels), None, "{cut}");
        }
        let mut labels = Vec::new();
        assert_eq!(
            take_labels(&[0x0a, 0x80, 0x80, 0x80, 0x80, 0x80, 1], &mut labels),
            None
        );
    }
}
