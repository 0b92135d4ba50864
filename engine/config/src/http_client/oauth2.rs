//! Parses the `oauth2` block of an HTTP client.

use super::{ClientReader, block, keys, required};
use crate::section::Fields;
use crate::yaml::{Node, Value};
use ringscrape_model::http_client::{Auth, Grant, JWT_BEARER, JwtAlgorithm, OAuth2, Secret};
use serde_json::Value as Json;

const ALGORITHMS: [(JwtAlgorithm, &str); 3] = [
    (JwtAlgorithm::Rs256, "RS256"),
    (JwtAlgorithm::Rs384, "RS384"),
    (JwtAlgorithm::Rs512, "RS512"),
];

impl ClientReader<'_> {
    pub(super) fn oauth2(self, client: &Fields<'_>) -> Option<Auth> {
        let fields = block(client, &keys::OAUTH2)?;
        let scopes = fields.texts("scopes").unwrap_or_default();
        let mut endpoint_params = Vec::new();
        for (name, value, at) in fields.text_map("endpoint_params") {
            if name == "scope" && !scopes.is_empty() {
                fields.refuse_at(at, "`endpoint_params`: `scope` is set by `scopes` already");
            }
            endpoint_params.push((name.to_owned(), Secret::new(value)));
        }
        Some(Auth::OAuth2(Box::new(OAuth2 {
            client_id: required(&fields, "client_id"),
            token_url: Secret::new(fields.http_url("token_url")),
            grant: self.grant(&fields),
            scopes,
            endpoint_params,
            tls: self.tls(&fields),
            proxy: self.proxy(&fields),
        })))
    }

    fn grant(self, fields: &Fields<'_>) -> Grant {
        let secret = self.source(fields, "client_secret_file");
        let key = self.source(fields, "client_certificate_key_file");
        // As in Prometheus, any other `grant_type` is treated as the default.
        if fields.non_empty("grant_type") != Some(JWT_BEARER) {
            return Grant::ClientCredentials(secret.unwrap_or_default());
        }
        if key.is_none() {
            fields.refuse(
                "grant_type",
                "this `grant_type` needs `client_certificate_key` or its `_file`",
            );
        }
        let named = [("iss", "iss"), ("aud", "audience")].into_iter();
        let named =
            named.filter_map(|(claim, key)| Some((claim, Json::from(fields.non_empty(key)?))));
        let more = fields
            .map("claims")
            .iter()
            .map(|entry| (entry.key.as_str(), json(&entry.node)));
        let algorithm = fields.choice_or_empty("signature_algorithm", &ALGORITHMS);
        Grant::JwtBearer {
            key: key.unwrap_or_default(),
            key_id: fields
                .non_empty("client_certificate_key_id")
                .map(str::to_owned),
            algorithm: algorithm.unwrap_or(JwtAlgorithm::Rs256),
            claims: named
                .chain(more)
                .map(|(name, value)| (name.to_owned(), Secret::new(value.to_string())))
                .collect(),
        }
    }
}

/// Converts YAML to JSON. Scalars that are valid JSON numbers or booleans get that type; others
/// become strings.
fn json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Text(text) => match text.parse::<Json>() {
            Ok(Json::Bool(flag)) => flag.into(),
            Ok(Json::Number(number)) if number.to_string() == *text => number.into(),
            _ => text.as_str().into(),
        },
        Value::List(items) => items.iter().map(json).collect(),
        Value::Map(entries) => entries
            .iter()
            .map(|entry| (entry.key.clone(), json(&entry.node)))
            .collect(),
    }
}
