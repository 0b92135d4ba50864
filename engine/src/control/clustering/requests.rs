//! Defines and encodes the requests between nodes that concern health, relaying, handovers and
//! WALs.
//!
//! A message is [`TAG`], the length of a JSON head (4 bytes, big-endian), the head, and a payload.
//! Nodes of a release without these requests reply with plain JSON, which is reported as
//! `AskError::Unsupported`.
//!
//! The names of variants and fields are part of the wire format. In them, "log" means a WAL.

use ringscrape_api::cluster::peers::{AskError, Peers, Question};
use ringscrape_cluster::fitness::backlog_monitor::Backlog;
use ringscrape_custody::{WalLocation, WalManifest, Watch};
use ringscrape_remote_write::internal::WatermarkReport;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The first byte of each message. No JSON text starts with it, and it differs from the tag of the
/// configuration store's messages.
const TAG: u8 = 0xc6;

/// A request to another node. The comment on each variant gives the type of its reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for the node's health report. Groups of jobs whose hashes are in `digests` are left
    /// out, because the requester has the same. The reply is a `Report`.
    Report { digests: Vec<u64> },
    /// Reports a backlog to a backlog monitor. With `None`, it only asks for the reply, which is
    /// the random id of the node's disk.
    Backlog(Option<Backlog>),
    /// Asks the node to post the payload to a receiver. The reply is an `Outcome`.
    Post(RelayedRequest),
    /// Asks the node to prepare to adopt a WAL. The reply is a `Result<Option<bool>, String>`, with
    /// `true` if the WAL has backlogs of removed endpoints and the node will keep them. Early 0.1.1
    /// would delete such backlogs, and never replies `true`.
    OfferLog(WalManifest),
    /// Like `OfferLog`, for a node that has refused because it has no matching endpoint. The reply
    /// is a `Result<Vec<String>, String>`, with the endpoints whose backlogs it will store but
    /// cannot send.
    OfferLogToKeep(WalManifest),
    /// The payload is a chunk of the file with this index in the manifest. The reply is a
    /// `Result<(), String>`.
    LogPart {
        log: String,
        file: usize,
        offset: u64,
    },
    /// The WAL is completely copied, and the node should start sending it. The reply is a
    /// `Result<(), String>`.
    CommitLog { log: String },
    /// A WAL has moved, so requests about it must go to `to` from now on. The reply is `()`.
    LogMoved { from: WalLocation, to: WalLocation },
    /// The node stops, and has nothing left to send. The reply is `()`.
    Left { node: String },
    /// The node stops, and unsent samples stay on its disk. The reply is `()`.
    LogStays { node: String },
    /// A long poll for how far the node's WALs have been sent. The reply is an `Option<Status>`,
    /// which comes when the status changes or the poll times out.
    Watch(Watch),
    /// Asks for the latest `LogMoved`, `Left` and `LogStays` requests that the node got. The reply
    /// is a `Vec<(i64, Notice)>`.
    Notices,
    /// Asks which WALs the node gave away before it last started. The reply lists them with their
    /// adopters.
    MovedLogs,
    /// Asks for the node's endpoints that may have other identities on other nodes. The reply is a
    /// `Vec<Destination>`.
    Destinations,
    /// Asks how far a WAL that the node has adopted has been sent. The reply is an
    /// `Option<Answer>`: `None` if the whole WAL is sent.
    AboutLog { log: String, question: Question },
    /// Asks for the node's progress in sending an adopted WAL, or its own WAL with `None`. The
    /// reply is a `Progress` for each endpoint.
    Progress { log: Option<String> },
    /// Asks which endpoints and tenants are throttled, which means that they get 429 or 5xx. The
    /// reply is a `Vec<String>`.
    PutOff,
    /// Stop waiting for `node` to send its samples. The reply is `()`.
    Forget { node: String },
    /// Forwards part of the handover `id`, which came from the node `from`. Its targets have since
    /// moved to another node, or have been replaced by targets with the same labels. The payload
    /// has their last scrapes under the current target keys. The reply is `()`.
    Forward {
        from: String,
        id: u64,
        #[serde(default)]
        has_same_keys: bool,
    },
    /// Asks who owns these targets, each given by its key and its `job` label. The reply is a
    /// `Vec<Owner>`.
    Owners { targets: Vec<(u64, String)> },
    /// Asks how to scrape these targets, each given by its key and its `job` label. The sender has
    /// been handed them, but has not discovered them. The reply is a `Vec<Lent>`.
    Lend { targets: Vec<(u64, String)> },
    /// Passes on last scrapes from the handover `id`, which went to a node that had not discovered
    /// their targets. `unsent_in` is the WAL that still has older samples. The reply is `()`.
    PassOn {
        id: u64,
        unsent_in: Option<WalLocation>,
    },
    /// The payload is an inquiry for the node's aggregator. The reply is `()`, with the
    /// aggregator's response as its payload.
    Inputs,
    /// Gives the sender's name and its watermarks, which say how far it has sent its backlogs. The
    /// reply has the watermarks of the other node.
    Fronts(String, Vec<WatermarkReport>),
}

/// The head of a remote write request that another node is to post.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RelayedRequest {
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
pub(super) fn decode_request(bytes: Vec<u8>) -> Option<(Request, bytes::Bytes)> {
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
/// The node does not respond within `timeout`, refuses, or does not know the request.
pub(super) async fn ask<T: DeserializeOwned>(
    peers: &dyn Peers,
    node: &str,
    request: &Request,
    payload: &[u8],
    timeout: Duration,
) -> Result<T, AskError> {
    let reply = tokio::time::timeout(timeout, peers.ask(node, encode(request, payload))).await;
    let reply = reply.unwrap_or_else(|_| Err(format!("no response within {timeout:?}")));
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
