//! Helpers for reading query parameters. An empty value counts as absent.

use std::collections::HashMap;

pub(crate) type Parameters = axum::extract::Query<HashMap<String, String>>;

pub(crate) fn parameter<'a>(
    parameters: &'a HashMap<String, String>,
    name: &str,
) -> Option<&'a str> {
    let text = parameters.get(name).map(String::as_str);
    text.filter(|text| !text.is_empty())
}

pub(crate) fn number(
    parameters: &HashMap<String, String>,
    name: &str,
    default: usize,
) -> Result<usize, String> {
    parameter(parameters, name).map_or(Ok(default), |text| {
        text.parse()
            .map_err(|_| format!("{name}={text:?} must be a non-negative integer"))
    })
}

/// Whether the `scope` parameter asks for data from the other nodes too.
pub(crate) fn asks_all(parameters: &HashMap<String, String>) -> Result<bool, String> {
    match parameter(parameters, "scope") {
        None | Some("self") => Ok(false),
        Some("all") => Ok(true),
        Some(other) => Err(format!("scope={other:?} must be self or all")),
    }
}
