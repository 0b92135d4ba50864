//! Converts the `spec` of a Prometheus Operator object to Prometheus configuration keys, resolving
//! its references to Secrets and ConfigMaps.
//!
//! Nearly all fields are configuration keys in camel case. Unknown fields are converted too, so
//! that the configuration parser rejects them by name.

use crate::objects::resource::Resource;
use ringscrape_discovery::prelude::{Json, Value};
use serde_json::Map;

/// Why a `spec` cannot be converted.
pub(super) enum SpecError {
    /// A Secret or ConfigMap is being read for the first time. The object keeps its previous jobs.
    Pending(String),
    /// A Secret or ConfigMap could never be read. The object keeps its previous jobs.
    Unavailable(String),
    /// The object is refused for this reason.
    Invalid(String),
}

impl From<String> for SpecError {
    fn from(reason: String) -> Self {
        Self::Invalid(reason)
    }
}

/// Looks up a value by resource (Secret or ConfigMap), object name and key.
pub(super) type Lookup<'a> = &'a mut dyn FnMut(Resource, &str, &str) -> Result<String, SpecError>;

const RENAMED_FIELDS: &[(&str, &str)] = &[
    ("interval", "scrape_interval"),
    ("path", "metrics_path"),
    ("relabelings", "relabel_configs"),
    ("relabelingConfigs", "relabel_configs"),
    ("metricRelabelings", "metric_relabel_configs"),
    (
        "scrapeClassicHistograms",
        "always_scrape_classic_histograms",
    ),
    ("nameValidationScheme", "metric_name_validation_scheme"),
    ("nameEscapingScheme", "metric_name_escaping_scheme"),
    ("bearerTokenSecret", "bearer_token"),
    ("keySecret", "key"),
    ("tokenRef", "token"),
];

/// Fields that are copied unchanged, either because their keys are user-defined or because the
/// module `jobs` reads them directly.
const VERBATIM_FIELDS: &[&str] = &[
    "labels",
    "params",
    "endpointParams",
    "nodeMeta",
    "selector",
    "replacement",
    "separator",
];

/// The only fields in which references to Secrets and ConfigMaps are resolved, so that a secret
/// cannot end up in a label or a URL.
const FIELDS_WITH_REFERENCES: &[&str] = &[
    "accessKey",
    "applicationCredentialSecret",
    "applicationSecret",
    "bearerTokenSecret",
    "ca",
    "cert",
    "clientId",
    "clientSecret",
    "consumerKey",
    "credentials",
    "keySecret",
    "password",
    "secretKey",
    "tokenRef",
    "username",
];

/// Converts the value of `field`. Returns null if the value is not set.
pub(super) fn convert(field: &str, value: &Value, lookup: Lookup<'_>) -> Result<Value, SpecError> {
    if VERBATIM_FIELDS.contains(&field) {
        return Ok(value.clone());
    }
    if value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty) {
        return Ok(Value::Null);
    }
    Ok(match value {
        Value::String(text) => convert_text(field, text).into(),
        Value::Array(items) => items
            .iter()
            .map(|item| convert(field, item, lookup))
            .collect::<Result<_, _>>()?,
        Value::Object(entries) => {
            for (resource, reference) in [
                (Resource::Secret, value),
                (Resource::Secret, &value["secret"]),
                (Resource::ConfigMap, &value["configMap"]),
            ] {
                if FIELDS_WITH_REFERENCES.contains(&field)
                    && let Some(key) = reference["key"].as_str()
                {
                    return match reference.text("name").as_str() {
                        "" => Ok(Value::Null),
                        name => lookup(resource, name, key).map(Value::from),
                    };
                }
            }
            let mut converted = Map::new();
            for (name, value) in entries {
                let (key, value) = match field {
                    "proxyConnectHeader" => (name.clone(), convert("credentials", value, lookup)?),
                    _ => (key_of(name), convert(name, value, lookup)?),
                };
                if !value.is_null()
                    && !value
                        .as_object()
                        .is_some_and(|map| map.is_empty() && name != "ingress")
                {
                    converted.insert(key, value);
                }
            }
            converted.into()
        }
        _ => value.clone(),
    })
}

fn convert_text(field: &str, text: &str) -> String {
    match field {
        "nameEscapingScheme" if text == "AllowUTF8" => "allow-utf-8".to_owned(),
        "scheme"
        | "role"
        | "serviceDiscoveryRole"
        | "availability"
        | "nameValidationScheme"
        | "nameEscapingScheme" => text.to_lowercase(),
        "service" => snake_case(text),
        "nativeHistogramMinBucketFactor" => {
            quantity(text).map_or_else(|| text.to_owned(), |number| number.to_string())
        }
        _ => text.to_owned(),
    }
}

/// Parses a Kubernetes quantity with a suffix, such as `1100m` or `2Ki`.
fn quantity(text: &str) -> Option<f64> {
    let (number, suffix) = text.split_at(text.find(char::is_alphabetic)?);
    let position = |suffixes: &[&str]| {
        suffixes
            .iter()
            .position(|other_suffix| *other_suffix == suffix)
    };
    if let Some(index) = position(&["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        return Some(number.parse::<f64>().ok()? * 1024_f64.powi(index as i32 + 1));
    }
    let index = position(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"])?;
    // Parse with an exponent, because multiplying afterwards would round twice.
    format!("{number}e{}", 3 * index as i32 - 9).parse().ok()
}

fn key_of(field: &str) -> String {
    if let Some(kind) = field.strip_suffix("SDConfigs") {
        return format!("{}_sd_configs", kind.to_lowercase());
    }
    let renamed = RENAMED_FIELDS.iter().find(|(name, _)| *name == field);
    renamed.map_or_else(|| snake_case(field), |(_, key)| (*key).to_owned())
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    let mut follows_lower = false;
    for character in name.chars() {
        if character.is_ascii_uppercase() && follows_lower {
            snake.push('_');
        }
        follows_lower = !character.is_ascii_uppercase();
        snake.push(character.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_become_numbers() {
        for (text, expected) in [
            ("1100m", "1.1"),
            ("1002710u", "1.00271"),
            ("0.5k", "500"),
            ("2Ki", "2048"),
            ("1.1", "1.1"),
            ("11e-1", "11e-1"),
            ("m", "m"),
            ("1x", "1x"),
        ] {
            assert_eq!(
                convert_text("nativeHistogramMinBucketFactor", text),
                expected
            );
        }
    }
}
