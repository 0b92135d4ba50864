//! Encodes the requests between nodes that concern health reports, relaying and moved logs.
//!
//! A message is [`TAG`], the length of a JSON head (4 bytes, big-endian), the head, and a payload.
//! Nodes of a release without these requests reply with plain JSON, which is reported as
//! `AskError::Unsupported`.

use ringscrape_api::cluster::peers::{AskError, Peers, Question};
use ringscrape_cluster::fitness::witness::Backlog;
use ringscrape_custody::{Manifest, Source, Watch};
use ringscrape_remote_write::internal::Standing;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The first byte. It starts no JSON text, and differs from the tag of the configuration store.
const TAG: u8 = 0xc6;

/// A request to another node. The comment on each variant gives the type of its reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for the node's health report. Groups of jobs whose hashes are in `digests` are left
    /// out, because the requester has the same. The reply is a `Report`.
    Report { digests: Vec<u64> },
    /// Tells a witness of a backlog, if there is one. The reply is the number of the node's disk.
    Backlog(Option<Backlog>),
    /// Asks the node to post the payload to a receiver. The reply is an `Outcome`.
    Post(Relayed),
    /// Asks the node to prepare to adopt a log. The reply is a `Result<Option<bool>, String>`,
    /// with `true` if the log has orphans. `f3ba5ddf` would delete those, and never says so.
    OfferLog(Manifest),
    /// The same for a node that has refused with `LACKS_ENDPOINT`. The reply is a
    /// `Result<Vec<String>, String>`, with the endpoints whose backlogs it can only keep.
    OfferLogToKeep(Manifest),
    /// The payload is a chunk of the file with this index in the manifest. The reply is a
    /// `Result<(), String>`.
    LogPart {
        log: String,
        file: usize,
        offset: u64,
    },
    /// The log is completely copied, and the node should start sending it. The reply is a
    /// `Result<(), String>`.
    CommitLog { log: String },
    /// A log has moved, so questions about it must go to `to` from now on. The reply is `()`.
    LogMoved { from: Source, to: Source },
    /// The node stops, and has nothing left to send. The reply is `()`.
    Left { node: String },
    /// The node stops, and unsent samples stay on its disk. The reply is `()`.
    LogStays { node: String },
    /// Asks how far the node's logs are sent. The reply is an `Option<Status>`, which comes once
    /// there is news.
    Watch(Watch),
    /// Asks for the latest `LogMoved`, `Left` and `LogStays` requests that the node got. The reply
    /// is a `Vec<(i64, Notice)>`.
    Notices,
    /// Asks which logs the node gave away before it last started. The reply is a `Vec<MovedLog>`.
    MovedLogs,
    /// Asks for the node's endpoints that may have other identities on other nodes. The reply is a
    /// `Vec<Destination>`.
    Destinations,
    /// Asks how far a log that the node has adopted has been sent. The reply is an
    /// `Option<Answer>`: `None` if the whole log is sent.
    AboutLog { log: String, question: Question },
    /// Asks how the node gets on with a log. The reply is a `Progress` for each endpoint.
    Progress { log: Option<String> },
    /// Asks which endpoints and tenants get 429 or 5xx. The reply is a `Vec<String>`.
    PutOff,
    /// Stop waiting for `node` to send its samples. The reply is `()`.
    Forget { node: String },
    /// Forwards last scrapes that the node `from` handed over in handover `id`, for targets that
    /// have moved on, or have been replaced by others with the same labels. The payload has them
    /// under the present targets' keys. The reply is `()`.
    Forward {
        from: String,
        id: u64,
        #[serde(default)]
        has_same_keys: bool,
    },
    /// Asks who owns these targets, each given by its key and its `job` label. The reply is a
    /// `Vec<Owner>`.
    Owners { targets: Vec<(u64, String)> },
    /// Asks for what is needed to scrape these targets, which are given in the same way. The reply
    /// is a `Vec<Lent>`.
    Lend { targets: Vec<(u64, String)> },
    /// The payload has last scrapes from handover `id`, which went to a node that had not found
    /// their targets. `unsent_in` is the log that still has older samples. The reply is `()`.
    PassOn { id: u64, unsent_in: Option<Source> },
    /// The payload is a question for the node's aggregation rules. The reply is `()`, with their
    /// answer as its payload.
    Inputs,
    /// Tells how far the named node has sent its backlogs. The reply is a `Vec<Standing>`.
    Fronts(String, Vec<Standing>),
}

/// The head of a remote write request that another node is to post.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Relayed {
    pub(super) endpoint: String,
    /// The hash of the endpoint's settings, which must be the same on both nodes.
    pub(super) hash: u64,
    pub(super) is_version_2: bool,
    pub(super) is_zstd: bool,
    pub(super) attempt: u32,
}

pub(super) fn encode(head: &impl Serialize, payload: &[u8]) -> Vec<u8> {
    let head = serde_json::to_vec(head).expect("BUG: cannot serialise a message as JSON");
    [
        &[TAG][..],
        &(head.len() as u32).to_be_bytes(),
        &head,
        payload,
    ]
    .concat()
}

/// Whether the bytes start with [`TAG`], as the messages of this module do.
pub(super) fn is_tagged(bytes: &[u8]) -> bool {
    bytes.first() == Some(&TAG)
}

/// Decodes a request like [`decode`], but returns the payload as owned bytes.
pub(super) fn split(bytes: Vec<u8>) -> Option<(Request, bytes::Bytes)> {
    let (request, payload) = decode(&bytes)?;
    let start = bytes.len() - payload.len();
    Some((request, bytes::Bytes::from(bytes).slice(start..)))
}

/// The head and the payload; `None` if the bytes are malformed or hold a message that this release
/// does not know.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, &[u8])> {
    let (len, rest) = bytes.strip_prefix(&[TAG])?.split_first_chunk()?;
    let (head, payload) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
    Some((serde_json::from_slice(head).ok()?, payload))
}

/// Sends a request, and returns the reply.
///
/// # Errors
/// The node does not answer within `timeout`, refuses, or does not know the request.
pub(super) async fn ask<T: DeserializeOwned>(
    peers: &dyn Peers,
    node: &str,
    (request, payload): (&Request, &[u8]),
    timeout: Duration,
) -> Result<T, AskError> {
    let reply = tokio::time::timeout(timeout, peers.ask(node, encode(request, payload))).await;
    let reply = reply.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}")));
    let reply = reply.map_err(AskError::Unavailable)?;
    let unsupported = AskError::Unsupported("the node's release does not support this request");
    decode(&reply).map(|(head, _)| head).ok_or(unsupported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_back_and_other_bytes_are_not() {
        let request = Request::Forget { node: "a".into() };
        let bytes = encode(&request, b"payload");
        assert_eq!(decode(&bytes), Some((request, &b"payload"[..])));
        for len in 0..bytes.len() - b"payload".len() {
            assert_eq!(decode::<Request>(&bytes[..len]), None);
        }
        assert_eq!(decode::<()>(br#"{"Refused": "unknown"}"#), None);
        assert_ne!(TAG, ringscrape_cluster::store::TAG);
    }
}
