//! Builds the error message for an unknown key, with a "did you mean" suggestion.

use ringscrape_model::shown::shortened;

/// How much of an unknown key is shown and compared with the known ones.
const NAME_BYTES_MAX: usize = 100;

/// Builds the message for the unknown key `name`. `known` are the valid keys of the mapping at
/// `path`; `refused` are its unsupported Prometheus keys.
pub(crate) fn unknown_key(name: &str, path: &str, known: &[&str], refused: &[&str]) -> String {
    let name = &*shortened(name, NAME_BYTES_MAX);
    let near = known
        .iter()
        .chain(refused)
        .map(|key| (distance(name, key), key))
        .min();
    match near.filter(|(distance, _)| *distance <= 1 + name.len() / 5) {
        Some((_, near)) => format!("unknown key `{name}` in `{path}`; did you mean `{near}`?"),
        None => format!(
            "unknown key `{name}` in `{path}`; allowed: {}",
            known.join(", ")
        ),
    }
}

/// How many characters must be added, removed or changed to get from `a` to `b` (Levenshtein).
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let changed = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}
