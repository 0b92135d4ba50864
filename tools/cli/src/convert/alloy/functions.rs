//! Implements Alloy's operators and the functions of its standard library that settings use.
//!
//! Source: <https://grafana.com/docs/alloy/latest/reference/stdlib/>.

use super::value::Value;
use super::variables::{Variable, Variables, has_placeholder};

/// The binary operators, those that bind most tightly first.
const PRECEDENCE: [&[&str]; 6] = [
    &["^"],
    &["*", "/", "%"],
    &["+", "-"],
    &["==", "!=", "<", "<=", ">", ">="],
    &["&&"],
    &["||"],
];
/// The maximum size of the text or list that one function returns.
const RESULT_BYTES_MAX: usize = 1 << 20;

pub(super) fn apply_operators(mut values: Vec<Value>, operators: &[&str]) -> Result<Value, String> {
    let mut operators = operators.to_vec();
    for level in PRECEDENCE {
        let mut rights = std::mem::take(&mut values).into_iter();
        let mut left = rights.next().unwrap_or(Value::Null);
        for (operator, right) in std::mem::take(&mut operators).into_iter().zip(rights) {
            if level.contains(&operator) {
                left = binary(left, operator, right)?;
            } else {
                values.push(std::mem::replace(&mut left, right));
                operators.push(operator);
            }
        }
        values.push(left);
    }
    Ok(values.remove(0))
}

fn binary(left: Value, operator: &str, right: Value) -> Result<Value, String> {
    use Value::{Bool, Number, Text, Unknown};
    let is_known = |value: &Value| value.scalar().is_ok_and(|text| !has_placeholder(&text));
    Ok(match (left, operator, right) {
        (Unknown(reason), ..) | (.., Unknown(reason)) => return Err(reason),
        (Text(left), "+", Text(right)) => Text(left + &right),
        (left, "==" | "!=", right) if is_known(&left) && is_known(&right) => {
            Bool((left == right) == (operator == "=="))
        }
        (Bool(left), "&&", Bool(right)) => Bool(left && right),
        (Bool(left), "||", Bool(right)) => Bool(left || right),
        (Number(left), "+", Number(right)) => Number(left + right),
        (Number(left), "-", Number(right)) => Number(left - right),
        (Number(left), "*", Number(right)) => Number(left * right),
        // Whether a quotient is rounded depends on how its operands were written.
        (Number(left), "/", Number(right)) if left % right == 0.0 => Number(left / right),
        (Number(left), "%", Number(right)) => Number(left % right),
        (Number(left), "<", Number(right)) => Bool(left < right),
        (Number(left), "<=", Number(right)) => Bool(left <= right),
        (Number(left), ">", Number(right)) => Bool(left > right),
        (Number(left), ">=", Number(right)) => Bool(left >= right),
        _ => return Err(format!("`{operator}` is not evaluated for these operands")),
    })
}

/// An item of a list, or a field of an object.
pub(super) fn index(value: Value, key: &Value, variables: &mut Variables) -> Result<Value, String> {
    let name = key.scalar()?;
    match (value, key) {
        _ if has_placeholder(&name) => Err("an index is only known at run time".to_owned()),
        (Value::Object(fields), _) => {
            let found = fields.into_iter().find(|(key, _)| *key == name);
            Ok(found.map_or(Value::Null, |(_, value)| value))
        }
        (Value::List(items), _) => name
            .parse()
            .ok()
            .and_then(|index| items.into_iter().nth(index))
            .ok_or_else(|| format!("the list has no item {name}")),
        (Value::Export(id), Value::Number(0.0)) if has_one_target(&id) => Ok(Value::Export(id)),
        (Value::Text(text), _) => field_variable(&text, &name, variables),
        (other, _) => other.scalar().and(Err("it has no fields".to_owned())),
    }
}

fn has_one_target(id: &str) -> bool {
    let name = id.rsplit('/').next().unwrap_or(id);
    let kind = name.strip_prefix("prometheus.exporter.");
    kind.is_some_and(|kind| !kind.starts_with("blackbox.") && !kind.starts_with("snmp."))
}

/// The variable for a part of a secret or document that is only known at run time.
fn field_variable(whole: &str, key: &str, variables: &mut Variables) -> Result<Value, String> {
    let whole = variables
        .as_single_variable(whole)
        .ok_or("a string has no fields")?;
    let origin = whole.origin.clone();
    let origin = origin.unwrap_or_else(|| format!("the value of {}", whole.name));
    let words = format!("{} {key}", whole.name);
    let origin = format!("`{key}` of {origin}");
    variables
        .add_external(&words, origin, None)
        .map(Value::Text)
}

pub(super) fn call(
    name: &str,
    mut arguments: Vec<Value>,
    variables: &mut Variables,
) -> Result<Value, String> {
    // Grafana Agent has the same functions without their namespaces.
    let function = name.rsplit('.').next().unwrap_or(name);
    match (function, &arguments[..]) {
        ("coalesce", _) => coalesce(arguments, variables),
        ("concat", _) => {
            // The targets that a component exports are not known yet, so they stay one item.
            let items = arguments.into_iter().flat_map(|argument| match argument {
                Value::List(items) => items,
                other => vec![other],
            });
            Ok(Value::List(items.collect()))
        }
        ("env", [name]) => variables.add_environment(&name.scalar()?).map(Value::Text),
        ("nonsensitive", [_]) => Ok(arguments.remove(0)),
        (
            "trim_space" | "from_json" | "json_decode" | "from_yaml" | "yaml_decode",
            [Value::Text(text)],
        ) if variables.as_single_variable(text).is_some() => Ok(arguments.remove(0)),
        ("json_path", [Value::Text(text), path])
            if variables.as_single_variable(text).is_some() =>
        {
            Ok(Value::List(vec![field_variable(
                text,
                &path.scalar()?,
                variables,
            )?]))
        }
        ("join", [Value::List(items), separator]) => {
            let separator = separator.scalar()?;
            check_result_size(items.len(), separator.len())?;
            Ok(Value::Text(scalars(items)?.join(&separator)))
        }
        ("format", [template, values @ ..]) => format(&template.scalar()?, scalars(values)?),
        ("path_join", _) => {
            let path = std::path::PathBuf::from_iter(scalars(&arguments)?);
            Ok(Value::Text(path.to_string_lossy().into_owned()))
        }
        _ => {
            let unknown = || format!("{name}() is not evaluated");
            let texts = scalars(&arguments).map_err(|_| unknown())?;
            if texts.iter().any(|text| has_placeholder(text)) {
                return Err(format!("{name}() of a variable is only known at run time"));
            }
            call_on_strings(function, &texts)?.ok_or_else(unknown)
        }
    }
}

fn scalars(values: &[Value]) -> Result<Vec<String>, String> {
    values.iter().map(Value::scalar).collect()
}

fn check_result_size(count: usize, bytes: usize) -> Result<(), String> {
    let is_small = count.saturating_mul(bytes) <= RESULT_BYTES_MAX;
    Ok(is_small.then_some(()).ok_or("a result exceeds 1 MiB")?)
}

/// Calls a function whose arguments are all known strings. Returns `None` if `function` is not such
/// a function.
fn call_on_strings(function: &str, texts: &[String]) -> Result<Option<Value>, String> {
    let text = |text: &str| Value::Text(text.to_owned());
    Ok(Some(match (function, texts) {
        ("to_lower", [one]) => text(&one.to_lowercase()),
        ("to_upper", [one]) => text(&one.to_uppercase()),
        ("trim_space", [one]) => text(one.trim()),
        ("trim", [one, set]) => text(one.trim_matches(|c| set.contains(c))),
        ("trim_prefix", [one, prefix]) => text(one.strip_prefix(prefix).unwrap_or(one)),
        ("trim_suffix", [one, suffix]) => text(one.strip_suffix(suffix).unwrap_or(one)),
        ("replace", [one, from, to]) => {
            check_result_size(one.matches(from).count(), to.len())?;
            text(&one.replace(from, to))
        }
        ("split", [one, separator]) if !separator.is_empty() => {
            check_result_size(one.matches(separator).count(), size_of::<Value>())?;
            Value::List(one.split(separator).map(text).collect())
        }
        ("from_json" | "json_decode", [one]) => {
            from_json(serde_json::from_str(one).or(Err("its argument is not JSON"))?)
        }
        _ => return Ok(None),
    }))
}

fn from_json(json: serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(flag),
        Json::Number(number) => number.as_f64().map_or(Value::Null, Value::Number),
        Json::String(text) if has_placeholder(&text) => {
            Value::Unknown("it has a private-use character".to_owned())
        }
        Json::String(text) => Value::Text(text),
        Json::Array(items) => Value::List(items.into_iter().map(from_json).collect()),
        Json::Object(fields) => Value::Object(Vec::from_iter(
            fields.into_iter().map(|(k, v)| (k, from_json(v))),
        )),
    }
}

/// The first value that is not empty. If that is a variable, the values after it become its
/// default.
fn coalesce(mut values: Vec<Value>, variables: &mut Variables) -> Result<Value, String> {
    let mut result = values.pop().unwrap_or(Value::Null);
    for value in values.into_iter().rev().filter(|value| !value.is_zero()) {
        result = match &value {
            Value::Text(text) => Value::Text(or_else(text, &result, variables)?),
            Value::Export(id) if !result.is_zero() => {
                return Err(format!("{id} may be empty at run time"));
            }
            _ => value,
        };
    }
    Ok(result)
}

/// Returns `text`, with `other` as the fallback if it is empty, now or at run time.
fn or_else(text: &str, other: &Value, variables: &mut Variables) -> Result<String, String> {
    if let Some(variable) = variables.as_single_variable(text).cloned() {
        let default = or_else(&variable.default, other, variables)?;
        // With a default, the variable cannot be replaced by the path of its file, because an empty
        // file would not fall back to the default.
        let file = variable.file.clone().filter(|_| default.is_empty());
        return variables.add(Variable {
            default,
            file,
            ..variable
        });
    }
    match text {
        "" => other.scalar(),
        _ if text.chars().all(|c| has_placeholder(&c.to_string())) => {
            Err("coalesce() of joined variables is only known at run time".to_owned())
        }
        _ => Ok(text.to_owned()),
    }
}

/// Go's `Sprintf`, with the verbs that print a value as it is.
fn format(template: &str, values: Vec<String>) -> Result<Value, String> {
    let mut text = String::new();
    let mut values = values.into_iter();
    let mut rest = template.chars();
    while let Some(c) = rest.next() {
        match (c, rest.clone().next()) {
            ('%', Some('%')) => text.push('%'),
            ('%', Some('s' | 'd' | 'v' | 't')) => {
                text += &values.next().ok_or("format() lacks an argument")?;
            }
            ('%', _) => return Err("format() is evaluated only with %s, %d, %t and %v".to_owned()),
            _ => text.push(c),
        }
        if c == '%' {
            rest.next();
        }
    }
    Ok(Value::Text(text))
}
