//! The HTTP server and the decoder of remote write that the tests of all crates share.
//!
//! They use no code of the product, so that a fault in it cannot hide itself.

#![forbid(unsafe_code)]

pub mod protobuf;
pub mod server;
pub mod wait;
pub mod write_request;
pub mod write_request_v2;
