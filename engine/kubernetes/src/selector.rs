//! Validates the syntax of Kubernetes label and field selectors.
//!
//! Source: kubernetes.io/docs/concepts/overview/working-with-objects/labels and /field-selectors.

/// For messages about an invalid label selector.
pub(crate) const LABEL_EXAMPLE: &str = "must be a label selector such as `app=web,tier in (a,b)`";

pub(crate) fn is_label_selector(text: &str) -> bool {
    let mut is_in_set = false;
    let mut requirements = text.split(|character| {
        is_in_set = character == '(' || (is_in_set && character != ')');
        character == ',' && !is_in_set
    });
    text.trim().is_empty() || requirements.all(|requirement| is_requirement(requirement.trim()))
}

fn is_requirement(text: &str) -> bool {
    if let Some(key) = text.strip_prefix('!') {
        return is_key(key.trim());
    }
    let (key, rest) = text.split_at(text.find([' ', '=', '!', '<', '>']).unwrap_or(text.len()));
    let after = |operators: &[&str]| {
        operators
            .iter()
            .find_map(|operator| rest.trim().strip_prefix(operator))
            .map(str::trim)
    };
    let is_condition = if let Some(value) = after(&["==", "!=", "="]) {
        is_value(value)
    } else if let Some(number) = after(&["<", ">"]) {
        number.parse::<i64>().is_ok()
    } else if let Some(set) = after(&["in", "notin"]) {
        let values = set.strip_prefix('(').and_then(|set| set.strip_suffix(')'));
        values.is_some_and(|values| values.split(',').all(|value| is_value(value.trim())))
    } else {
        rest.is_empty()
    };
    is_key(key) && is_condition
}

fn is_key(text: &str) -> bool {
    text.splitn(2, '/').all(is_name)
}

fn is_value(text: &str) -> bool {
    text.is_empty() || is_name(text)
}

/// Whether `text` has only characters that are valid in object names and labels.
pub(crate) fn is_name(text: &str) -> bool {
    let is_edge = |character: char| character.is_ascii_alphanumeric();
    text.starts_with(is_edge)
        && text.ends_with(is_edge)
        && text
            .chars()
            .all(|character| is_edge(character) || "-_.".contains(character))
}

pub(crate) fn is_field_selector(text: &str) -> bool {
    let unescaped = text.replace("\\\\", "").replace("\\,", "");
    unescaped
        .split(',')
        .all(|term| term.is_empty() || term.contains('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_checked() {
        for valid in [
            "",
            "a",
            "!a",
            "a=",
            "x.io/a == b, c!=d",
            "a in (b, c),d notin(e)",
            "a>1",
        ] {
            assert!(is_label_selector(valid), "{valid}");
        }
        for invalid in [
            "a: b", "a=b,", "=b", "a in b", "a in (b", "a=~b", "a b", "a/b/c", "a>b",
        ] {
            assert!(!is_label_selector(invalid), "{invalid}");
        }
        assert!(is_field_selector(
            "status.phase!=Failed,metadata.name=a\\,b"
        ));
        assert!(!is_field_selector("status.phase"));
    }
}
