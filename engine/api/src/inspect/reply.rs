//! Defines how a node replies to a request about targets and series, and why it may refuse.

use crate::work::WorkError;
use ringscrape_shard::internal::requests::InspectError;
use serde::{Deserialize, Serialize};

/// A response as it is sent. `Refused` has the form that all releases use.
#[derive(Serialize, Deserialize)]
pub(super) enum Reply<T> {
    Inspected(T),
    Refused(String),
}

/// Why this node refuses a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum InspectRefusal {
    #[error(
        "bodies may hold secrets: to see them, start the node with --web.enable-bodies, or with \
         `run --web.enable-lifecycle`"
    )]
    BodiesOff,
    #[error("it does not know the question: releases differ")]
    Unknown,
    #[error("it is too busy to answer")]
    Busy,
    #[error("the selector is invalid: {0}")]
    Selector(String),
    #[error("{0}")]
    Explain(String),
    #[error(transparent)]
    Shard(#[from] InspectError),
    #[error(transparent)]
    Unfinished(#[from] WorkError),
}

impl InspectRefusal {
    pub(super) fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&Reply::<()>::Refused(self.to_string())).unwrap_or_default()
    }
}
