//! Builds the JSON requests of etcd's HTTP gateway, and decodes its responses.
//!
//! Source: etcd's API reference (rpc.proto, kv.proto) and its gateway. Bytes are base64, 64-bit
//! numbers are strings, and fields with default values are omitted.

use crate::kv::protocol::{Failure, Operation};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error, Unexpected};
use serde_json::{Value, json};

/// Bytes in base64.
#[derive(Default)]
pub(super) struct Bytes64(pub(super) Vec<u8>);

impl<'de> Deserialize<'de> for Bytes64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        match STANDARD.decode(text.as_bytes()) {
            Ok(bytes) => Ok(Self(bytes)),
            Err(_) => Err(D::Error::invalid_value(Unexpected::Str(&text), &"base64")),
        }
    }
}

/// A number that may come as a string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Number(pub(super) u64);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        let number = match &value {
            Value::String(text) => text.parse().ok(),
            other => other.as_u64(),
        };
        let invalid = || D::Error::custom(format!("expected a number, not {value}"));
        number.map(Self).ok_or_else(invalid)
    }
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    pub(super) cluster_id: Number,
    pub(super) revision: Number,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyValue {
    pub(super) key: Bytes64,
    pub(super) value: Bytes64,
    pub(super) mod_revision: Number,
}

/// The response to `kv/range`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Range {
    pub(super) header: Header,
    pub(super) kvs: Vec<KeyValue>,
    pub(super) more: bool,
}

/// The response to `kv/txn`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Txn {
    pub(super) header: Header,
    pub(super) succeeded: bool,
    pub(super) responses: Vec<TxnPart>,
}

/// The result of one operation in a transaction.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TxnPart {
    pub(super) response_range: Range,
}

/// The response to `auth/authenticate`.
#[derive(Deserialize)]
pub(super) struct Authenticated {
    pub(super) token: String,
}

/// One JSON line of the streamed response to a watch request.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchLine {
    pub(super) result: WatchResult,
    pub(super) error: Option<ErrorResponse>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchResult {
    pub(super) header: Header,
    pub(super) created: bool,
    pub(super) canceled: bool,
    pub(super) events: Vec<Event>,
}

/// A change of a key.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    pub(super) r#type: EventKind,
    pub(super) kv: KeyValue,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum EventKind {
    #[default]
    Put,
    Delete,
}

/// The body of an error response, with its gRPC code.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ErrorResponse {
    #[serde(alias = "grpc_code")]
    pub(super) code: u32,
    pub(super) message: String,
}

pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|error| Failure::OutcomeUnknown(format!("cannot parse the response: {error}")))
}

/// The smallest key that sorts after every key starting with `prefix`.
pub(super) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // etcd interprets a single zero byte as the end of the key space.
    vec![0]
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(super) fn operation(operation: &Operation) -> Value {
    match operation {
        Operation::Put(key, value) => {
            json!({"request_put": {"key": base64(key.as_bytes()), "value": base64(value)}})
        }
        Operation::Delete(key) => json!({"request_delete_range": {"key": base64(key.as_bytes())}}),
        Operation::DeletePrefix(prefix) => {
            let from = prefix.as_bytes();
            let end = prefix_end(prefix.as_bytes());
            json!({"request_delete_range": {"key": base64(from), "range_end": base64(&end)}})
        }
    }
}

/// Builds the transaction operation that reads a key.
pub(super) fn get(key: &[u8]) -> Value {
    json!({"request_range": {"key": base64(key)}})
}

/// Reads up to `limit` keys in `from..end` at a revision; 0 means the newest.
pub(super) fn page(from: &[u8], end: &[u8], revision: u64, limit: u64) -> Value {
    json!({
        "key": base64(from),
        "range_end": base64(end),
        "revision": revision.to_string(),
        "limit": limit.to_string(),
    })
}

/// Checks that the key was last written at `mod_revision`; 0 means that it does not exist.
pub(super) fn is_at(key: &[u8], mod_revision: u64) -> Value {
    json!({
        "target": "MOD",
        "result": "EQUAL",
        "key": base64(key),
        "mod_revision": mod_revision.to_string(),
    })
}

/// Checks that no key in `from..end` was written after `revision`.
pub(super) fn is_unwritten_since(from: &[u8], end: &[u8], revision: u64) -> Value {
    json!({
        "target": "MOD",
        "result": "LESS",
        "key": base64(from),
        "range_end": base64(end),
        "mod_revision": (revision + 1).to_string(),
    })
}

/// Builds the request to watch all keys with `prefix`, starting at `start_revision`.
pub(super) fn watch(prefix: &[u8], start_revision: u64) -> Value {
    json!({"create_request": {
        "key": base64(prefix),
        "range_end": base64(&prefix_end(prefix)),
        "start_revision": start_revision.to_string(),
        "progress_notify": true,
    }})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_as_the_gateway_writes_them() {
        let range: Range = decode(
            br#"{"header":{"cluster_id":"15118495548433857066","revision":"2"},
                "kvs":[{"key":"YQ==","mod_revision":"2","version":"1","value":"aGVsbG8="}],
                "more":true,"count":"1"}"#,
        )
        .unwrap();
        assert_eq!(range.kvs[0].key.0, b"a");
        assert_eq!(range.kvs[0].value.0, b"hello");
        assert_eq!(range.header.cluster_id, Number(15_118_495_548_433_857_066));
        assert!(range.more);
        let line: WatchLine = decode(
            br#"{"result":{"header":{"revision":4},"events":[
                {"type":"DELETE","kv":{"key":"YQ==","mod_revision":"4"}},{"kv":{"key":"Yg=="}}]}}"#,
        )
        .unwrap();
        assert_eq!(line.result.events[0].r#type, EventKind::Delete);
        assert_eq!(line.result.events[1].r#type, EventKind::Put);
        assert_eq!(line.result.header.revision, Number(4));
        for wrong in [
            r#"{"kvs":[{"key":"?"}]}"#,
            "[",
            r#"{"header":{"revision":"x"}}"#,
        ] {
            assert!(decode::<Range>(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn ends_of_prefixes() {
        assert_eq!(prefix_end(b"configurations/"), b"configurations0");
        assert_eq!(prefix_end(b"a\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), b"\0");
        assert_eq!(prefix_end(b""), b"\0");
    }
}
