//! Stores Kubernetes objects as compact records and builds their targets' labels. Nothing here uses
//! a socket or a clock.

pub(crate) mod batch;
pub(crate) mod field;
pub(crate) mod join;
pub(crate) mod json;
mod labels;
pub(crate) mod read;
pub(crate) mod record;
pub(crate) mod resource;
pub(crate) mod splitter;
pub(crate) mod table;
pub(crate) mod view;
