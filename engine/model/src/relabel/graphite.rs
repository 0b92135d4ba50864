//! Matches a metric name against the pattern of the action `graphite`, and fills in its templates.
//!
//! Source: VictoriaMetrics lib/promrelabel/graphite.go.

/// Returns the name and the text that each `*` has taken. A `*` takes no dot, and ends where the
/// text after it first occurs.
pub(super) fn captures<'a>(pattern: &str, name: &'a str) -> Option<Vec<&'a str>> {
    let mut texts = pattern.split('*').peekable();
    let mut rest = name.strip_prefix(texts.next()?)?;
    let mut found = vec![name];
    while let Some(text) = texts.next() {
        let (taken, after) = match (text, texts.peek()) {
            ("", None) => (rest, ""),
            _ => rest.split_once(text)?,
        };
        if taken.contains('.') {
            return None;
        }
        found.push(taken);
        rest = after;
    }
    rest.is_empty().then_some(found)
}

/// The parts of `template`, with `$N` and `${N}` replaced. An unknown number stays as text.
pub(super) fn expand<'a>(template: &'a str, captures: &[&'a str]) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut rest = template;
    while let Some(at) = rest.find('$') {
        let after = &rest[at + 1..];
        let (number, len) = match after.strip_prefix('{').map(|inner| inner.split_once('}')) {
            Some(Some((number, _))) => (number, number.len() + 2),
            Some(None) => break,
            None => {
                let digits = after.bytes().take_while(u8::is_ascii_digit).count();
                (&after[..digits], digits)
            }
        };
        let (reference, after) = rest[at..].split_at(1 + len);
        let capture = number
            .parse::<usize>()
            .ok()
            .and_then(|index| captures.get(index));
        parts.extend([&rest[..at], capture.copied().unwrap_or(reference)]);
        rest = after;
    }
    parts.push(rest);
    parts
}
