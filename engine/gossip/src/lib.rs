//! Runs a cluster node on UDP and TCP sockets. It sends the node's events to the control loop,
//! along with each new `Timeline`, which says who owns which targets now and after agreed changes.
//!
//! **Runs on**: a thread of its own with a tokio runtime, so that neither a busy control loop nor a
//! stalled shard makes this node look dead. The `cluster` crate implements the protocol; this crate
//! provides its sockets, clock and files.
//!
//! Resource use is bounded: the channels (see `mailbox`), the TCP streams (see `streams`) and the
//! frame sizes all have limits.

#![forbid(unsafe_code)]

mod address;
mod bootstrap;
mod directory;
mod driver;
mod incarnation;
mod join;
mod key_file;
mod mailbox;
mod options;
mod shared;
mod sockets;
mod streams;
mod thread;
mod waiting;

pub use options::{ClusterOptions, GOSSIP_PORT, GossipError};

pub use mailbox::{
    FromGossip, GOSSIP_MESSAGES_MAX, GossipStatus, StoreQuestion, StoreSlot, StreamCounters,
    ToGossip, ask_peer, request,
};
pub use thread::{GossipThread, Place};
#[doc(hidden)]
pub use {
    directory::{Directory, DirectoryLink},
    thread::new_key,
};

#[cfg(test)]
mod tests;
