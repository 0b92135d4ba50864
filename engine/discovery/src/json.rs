//! Lenient access to JSON values by dotted path. A missing value reads as empty.

use serde_json::Value;

/// Reads values by paths such as `nics.0.ip`. The empty path is the value itself.
pub trait Json {
    /// The value at `path`, or null.
    fn at(&self, path: &str) -> &Value;
    /// A string, number or boolean as text.
    fn text(&self, path: &str) -> String;
    /// A whole number, which may be written as a string.
    fn number(&self, path: &str) -> u64;
    /// A boolean, which may be written as a string.
    fn flag(&self, path: &str) -> bool;
    /// The items of a list. A single value counts as a list of one item, because data converted
    /// from XML cannot tell the two apart.
    fn items(&self, path: &str) -> &[Value];
    /// The items of a list as strings.
    fn texts(&self, path: &str) -> Vec<String>;
    /// The entries of an object, sorted by key.
    fn entries(&self, path: &str) -> Vec<(&str, &Value)>;
}

impl Json for Value {
    fn at(&self, path: &str) -> &Value {
        let mut value = self;
        for step in path.split_terminator('.') {
            value = match (value, step.parse::<usize>()) {
                (Value::Array(_), Ok(index)) => &value[index],
                _ => &value[step],
            };
        }
        value
    }

    fn text(&self, path: &str) -> String {
        match self.at(path) {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Bool(flag) => flag.to_string(),
            _ => String::new(),
        }
    }

    fn number(&self, path: &str) -> u64 {
        match self.at(path) {
            Value::String(text) => text.trim().parse().unwrap_or(0),
            other => other
                .as_u64()
                .unwrap_or(other.as_f64().unwrap_or(0.0) as u64),
        }
    }

    fn flag(&self, path: &str) -> bool {
        self.text(path) == "true"
    }

    fn items(&self, path: &str) -> &[Value] {
        match self.at(path) {
            Value::Array(items) => items,
            Value::Null => &[],
            Value::String(text) if text.is_empty() => &[],
            value => std::slice::from_ref(value),
        }
    }

    fn texts(&self, path: &str) -> Vec<String> {
        self.items(path).iter().map(|item| item.text("")).collect()
    }

    fn entries(&self, path: &str) -> Vec<(&str, &Value)> {
        let entries = self.at(path).as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), value)).collect()
    }
}
