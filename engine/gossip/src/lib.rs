//! Runs a cluster node on UDP and TCP sockets, and gives its timelines and events to the control
//! loop.
//!
//! **Runs on**: a thread of its own with a tokio runtime, so that neither a busy control loop nor
//! a stalled shard makes this node look dead. The protocol itself is the `cluster` crate's; here
//! are its sockets, its clock and its files.
//!
//! Bounded: the mailboxes (see `mailbox`), streams ([`streams::STREAMS_MAX`] of each direction,
//! each with time-outs), and what is read of a frame.

mod address;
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

#[cfg(test)]
mod tests;
