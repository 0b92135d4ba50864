//! Defines a request on its way from a queue to the receiver.

use super::Request;
use ringscrape_model::routing::is_tenant_id;

/// A request, and whose samples it has.
#[derive(Debug)]
pub struct OutgoingRequest {
    /// The value of the tenant header, if the endpoint has `tenant`.
    pub tenant: Option<Box<str>>,
    /// Whether its series have failed while other requests succeeded, so that another failure does
    /// not indicate overload.
    pub is_isolated_failure: bool,
    /// The request to send.
    pub request: Request,
}

impl OutgoingRequest {
    /// Encodes the request for forwarding to another node. With a tenant, the body is prefixed with
    /// one byte for the id's length, and the id.
    pub fn framed(mut self) -> Request {
        if let Some(tenant) = self.tenant {
            debug_assert!(is_tenant_id(&tenant));
            let parts = [&[tenant.len() as u8], tenant.as_bytes(), &self.request.body];
            self.request.body = parts.concat().into();
        }
        self.request
    }

    /// The reverse of `framed`, for an endpoint that `has_tenants` or not.
    pub fn unframed(mut request: Request, has_tenants: bool) -> Self {
        let end = 1 + request.body.first().map_or(0, |len| usize::from(*len));
        let id = request
            .body
            .get(1..end)
            .and_then(|id| str::from_utf8(id).ok());
        let tenant = id
            .filter(|id| has_tenants && is_tenant_id(id))
            .map(Box::from);
        if tenant.is_some() {
            request.body = request.body.slice(end..);
        }
        Self {
            tenant,
            is_isolated_failure: false,
            request,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_the_form_that_nodes_of_f3ba5ddf_use() {
        for (frame, has_tenants, tenant, body) in [
            ("\x02abcd", true, Some("ab"), "cd"),
            ("\x02abcd", false, None, "\x02abcd"),
            ("\x09ab", true, None, "\x09ab"),
            ("\0", true, None, "\0"),
        ] {
            let request = Request {
                id: Default::default(),
                body: frame.into(),
                form: Default::default(),
                attempt: 0,
                samples: 0,
                is_form_known: false,
            };
            let outgoing = OutgoingRequest::unframed(request, has_tenants);
            assert_eq!(outgoing.tenant.as_deref(), tenant);
            assert_eq!(outgoing.request.body, body);
            assert_eq!(outgoing.framed().body, frame);
        }
    }
}
