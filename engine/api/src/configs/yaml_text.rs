//! Serialises a YAML tree to text that parses back to the same tree.
//!
//! Comments, anchors and layout are lost. Scalars are left unquoted where that is safe, so that
//! numbers stay numbers for parsers that distinguish them from strings.

use ringscrape_config::yaml::{Node, Value};

/// The text of `node`, in block style.
pub fn text(node: &Node) -> String {
    let mut out = String::new();
    write(&mut out, node, 0);
    out
}

/// Writes a node and a line end. The caller has indented the first line.
fn write(out: &mut String, node: &Node, indent: usize) {
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            for (index, entry) in entries.iter().enumerate() {
                if index > 0 {
                    spaces(out, indent);
                }
                key(out, &entry.key);
                let (separator, inner_indent) = match &entry.node.value {
                    Value::Map(inner) if !inner.is_empty() => (":\n", indent + 2),
                    Value::List(inner) if !inner.is_empty() => (":\n", indent),
                    _ => (": ", 0),
                };
                out.push_str(separator);
                spaces(out, inner_indent);
                write(out, &entry.node, inner_indent);
            }
        }
        Value::List(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    spaces(out, indent);
                }
                out.push_str("- ");
                write(out, item, indent + 2);
            }
        }
        Value::Map(_) => out.push_str("{}\n"),
        Value::List(_) => out.push_str("[]\n"),
        Value::Null => out.push_str("null\n"),
        Value::Text(text) => {
            scalar(out, text);
            out.push('\n');
        }
    }
}

fn spaces(out: &mut String, count: usize) {
    out.extend(std::iter::repeat_n(' ', count));
}

/// Writes a key, quoting it if it could be parsed as a number or boolean.
fn key(out: &mut String, text: &str) {
    let starts = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    let is_boolean = ["true", "false"].contains(&text.to_ascii_lowercase().as_str());
    match starts && !is_boolean && is_plain(text) {
        true => out.push_str(text),
        false => quoted(out, text),
    }
}

fn scalar(out: &mut String, text: &str) {
    match is_plain(text) {
        true => out.push_str(text),
        false => quoted(out, text),
    }
}

fn quoted(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            // Escape control characters, Unicode line separators, the BOM and non-characters.
            _ if character.is_control()
                || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}')
                || matches!(u32::from(character) & 0xffff, 0xfffe | 0xffff) =>
            {
                out.push_str(&format!("\\U{:08X}", u32::from(character)));
            }
            _ => out.push(character),
        }
    }
    out.push('"');
}

/// Whether `text` can be written unquoted and still parse as the same scalar.
fn is_plain(text: &str) -> bool {
    let mut bytes = text.bytes();
    let starts = match bytes.next() {
        Some(b'-') => text.as_bytes().get(1).is_some_and(u8::is_ascii_digit),
        Some(first) => first.is_ascii_alphanumeric() || b"_/<$^(+.".contains(&first),
        None => false,
    };
    starts
        && !matches!(text, "null" | "Null" | "NULL" | "<<" | "...")
        && !text.ends_with(':')
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"_-./:<>$^()+=*|;?%".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringscrape_config::yaml::{self, At, Entry};

    fn same(one: &Node, other: &Node) -> bool {
        match (&one.value, &other.value) {
            (Value::Null, Value::Null) => true,
            (Value::Text(one), Value::Text(other)) => one == other,
            (Value::List(one), Value::List(other)) => {
                one.len() == other.len() && one.iter().zip(other).all(|(a, b)| same(a, b))
            }
            (Value::Map(one), Value::Map(other)) => {
                one.len() == other.len()
                    && one
                        .iter()
                        .zip(other)
                        .all(|(a, b)| a.key == b.key && same(&a.node, &b.node))
            }
            _ => false,
        }
    }

    fn node(value: Value) -> Node {
        Node {
            at: At::default(),
            value,
        }
    }

    fn some_text() -> impl Strategy<Value = String> {
        let special = "null,~,true,yes,1,-1,1.0,0x1F,1_000,.5,<<,- a,a: b,a #b,...,---,+1,\
            2021-01-01,.inf,.nan,=,1e3,08,\u{85},\u{2028},\u{feff}x,a:,*,&a,!a,%a,@a,`a";
        prop_oneof![
            "[a-z0-9_./:-]{0,8}",
            "\\PC{0,6}",
            "[ -~\n\t]{0,10}",
            prop::sample::select(Vec::from_iter(special.split(',').map(str::to_owned))),
        ]
    }

    fn some_node() -> impl Strategy<Value = Node> {
        let leaf = prop_oneof![
            Just(Value::Null),
            some_text().prop_map(Value::Text),
            Just(Value::List(Vec::new())),
            Just(Value::Map(Vec::new())),
        ]
        .prop_map(node);
        leaf.prop_recursive(4, 24, 4, |inner| {
            let entries = prop::collection::btree_map(some_text(), inner.clone(), 1..4);
            prop_oneof![
                prop::collection::vec(inner, 1..4).prop_map(|items| node(Value::List(items))),
                entries.prop_map(|entries| {
                    let entries = entries.into_iter().map(|(key, node)| Entry {
                        key,
                        key_at: At::default(),
                        node,
                    });
                    node(Value::Map(entries.collect()))
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(tree in some_node()) {
            let written = text(&tree);
            let read = yaml::parse(&written)
                .map_err(|(_, error)| TestCaseError::fail(format!("{error}:\n{written}")))?;
            prop_assert!(same(&tree, &read), "{written}\n{tree:?}\n{read:?}");
        }
    }

    #[test]
    fn the_style_is_that_of_configuration_files() {
        let source = "a: {b: 1, c: [x, {y: 'two words', z: []}]}\nd: ~\ne: 'null'\n";
        let tree = yaml::parse(source).unwrap();
        let wanted = "a:\n  b: 1\n  c:\n  - x\n  - y: \"two words\"\n    z: []\n\
                      d: null\ne: \"null\"\n";
        assert_eq!(text(&tree), wanted);
    }
}
