//! Carries a tenant's id in front of a request's body, from the queue to where it is posted.
//!
//! `Request` is released and can get no field. This way the id also passes through a peer that
//! posts the request. The form is one byte for the id's length, the id, and the body.

use bytes::Bytes;
use ringscrape_model::routing::is_tenant_id;

pub(crate) fn wrap(tenant: &str, body: &[u8]) -> Bytes {
    debug_assert!(is_tenant_id(tenant));
    let parts = [&[tenant.len() as u8], tenant.as_bytes(), body];
    parts.concat().into()
}

/// The id and the body, or `None` if there is no valid id.
pub(crate) fn unwrap(wrapped: &Bytes) -> Option<(&str, Bytes)> {
    let end = 1 + usize::from(*wrapped.first()?);
    let tenant = std::str::from_utf8(wrapped.get(1..end)?).ok()?;
    is_tenant_id(tenant).then(|| (tenant, wrapped.slice(end..)))
}
