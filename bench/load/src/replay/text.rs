//! Splits a recorded response in the text format 0.0.4 into parts.

use super::host::Varying;
use super::template::{Builder, Label, Part, number, put_bytes};

/// # Errors
/// The number of the first malformed line, and what is wrong with it.
pub(super) fn parse(body: &[u8], builder: &mut Builder<'_>) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    for (index, line) in body.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if matches!(line.trim_ascii_start().first(), None | Some(b'#')) {
            put_bytes(&mut parts, line);
            continue;
        }
        let part = sample(line, builder).map_err(|reason| format!("line {}: {reason}", index + 1));
        parts.extend(part?);
    }
    Ok(parts)
}

fn sample(line: &[u8], builder: &mut Builder<'_>) -> Result<Option<Part>, &'static str> {
    let offset = |rest: &[u8]| line.len() - rest.len();
    let (name, mut rest) = word(line).ok_or("expected a metric name")?;
    let mut labels = Vec::<Label>::new();
    let mut parts = Vec::new();
    let mut copied = 0;
    if let Some(inner) = after(rest, b'{') {
        rest = inner;
        while after(rest, b'}').is_none() {
            let (label, more) = word(rest).ok_or("expected a label name")?;
            let opened = after(more, b'=').and_then(|more| after(more, b'"'));
            let (value, more) = opened.and_then(quoted).ok_or("expected a label value")?;
            if let Some(varying) = Varying::of(label, &value) {
                let quote = offset(more) - 1;
                put_bytes(&mut parts, &line[copied..quote]);
                parts.push(Part::Suffix(varying));
                copied = quote;
            }
            labels.push((label.to_vec(), value));
            rest = after(more, b',').unwrap_or(more);
        }
        rest = &rest.trim_ascii_start()[1..];
    }
    let rest = rest.trim_ascii_start();
    let length = rest.iter().take_while(|b| !b.is_ascii_whitespace()).count();
    let (spelling, tail) = rest.split_at(length);
    let value = number(spelling).ok_or("expected a value")?;
    // The recorded timestamp is left out, since a receiver refuses one that comes again.
    builder.is_whole &= tail == b"\n";
    let Some(series) = builder.sample(name, &labels, value) else {
        return Ok(None);
    };
    put_bytes(&mut parts, &line[copied..offset(rest)]);
    parts.push(Part::Decimal(series, spelling.to_vec()));
    parts.push(Part::LineEnd);
    builder.stamped += usize::from(!tail.trim_ascii().is_empty());
    Ok(Some(Part::IfAny(vec![series], parts)))
}

/// The name at the start of `text`, and what follows it.
fn word(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = text.trim_ascii_start();
    let is_letter = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_:".contains(byte);
    let length = text.iter().take_while(is_letter).count();
    (length > 0).then(|| text.split_at(length))
}

/// What follows `sign`, if `text` begins with it.
fn after(text: &[u8], sign: u8) -> Option<&[u8]> {
    text.trim_ascii_start().strip_prefix(&[sign])
}

/// The unescaped text up to the closing quote, and what follows that.
fn quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut value = Vec::new();
    let mut bytes = text.iter();
    loop {
        match *bytes.next()? {
            b'"' => return Some((value, bytes.as_slice())),
            b'\\' => match *bytes.next()? {
                b'n' => value.push(b'\n'),
                byte @ (b'"' | b'\\') => value.push(byte),
                byte => value.extend([b'\\', byte]),
            },
            byte => value.push(byte),
        }
    }
}
