//! Middleware that checks basic authentication and adds the configured response headers.

use super::{Context, ControlRequest, ask};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringscrape_server::{Peer, Site, Verdict};
use std::net::IpAddr;

/// Prefix of the paths that are authorised by the roles in the tokens file. On these paths, a
/// client with a role needs no password.
const ROLE_PATH_PREFIX: &str = "/agent/api/v1/";

/// Request extension that holds the name of the authenticated user.
#[derive(Debug, Clone)]
pub(super) struct User(pub(super) String);

/// Refuses unauthorized requests and adds the headers of the web configuration to all responses.
pub(super) async fn gate(State(context): State<Context>, request: Request, next: Next) -> Response {
    let site = context.sites.current();
    let (mut parts, body) = request.into_parts();
    let mut response = match authenticate(&context, &site, &mut parts).await {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(refusal) => *refusal,
    };
    for (name, value) in &site.headers {
        response.headers_mut().insert(name.clone(), value.clone());
    }
    response
}

async fn authenticate(
    context: &Context,
    site: &Site,
    parts: &mut Parts,
) -> Result<(), Box<Response>> {
    if site.users.is_empty() {
        return Ok(());
    }
    let field = parts.headers.get(header::AUTHORIZATION);
    if let Some((name, password)) = field.and_then(|field| parse_basic_auth(field.as_bytes())) {
        // Every request that arrives over a connection has a `Peer`.
        let peer = parts.extensions.get::<Peer>();
        let from = peer.map_or(IpAddr::from([0; 4]), |peer| peer.address.ip());
        match context.sites.check(from, site, &name, &password).await {
            Verdict::Right => {
                parts.extensions.insert(User(name));
                Ok(())
            }
            Verdict::Wrong => Err(unauthorized()),
            Verdict::Busy => {
                let text = "too many password checks in progress; retry later\n";
                let response = (
                    StatusCode::SERVICE_UNAVAILABLE,
                    [(header::RETRY_AFTER, "1")],
                    text,
                );
                Err(Box::new(response.into_response()))
            }
        }
    } else if parts.uri.path().starts_with(ROLE_PATH_PREFIX) && has_role(context, parts).await? {
        Ok(())
    } else {
        context.sites.note_unauthorized();
        Err(unauthorized())
    }
}

async fn has_role(context: &Context, parts: &Parts) -> Result<bool, Box<Response>> {
    let service = ask(context, ControlRequest::Service)
        .await
        .map_err(Box::new)?;
    Ok(service.is_some_and(|service| service.access.knows(parts)))
}

fn unauthorized() -> Box<Response> {
    let mut response = (StatusCode::UNAUTHORIZED, "Unauthorized\n").into_response();
    let scheme = HeaderValue::from_static("Basic realm=\"ringscrape\", charset=\"UTF-8\"");
    response
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, scheme);
    Box::new(response)
}

/// The name and the password after the scheme `Basic` (RFC 7617).
fn parse_basic_auth(field: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = field.split_at_checked("basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let both = STANDARD.decode(encoded.trim_ascii()).ok()?;
    let colon = both.iter().position(|byte| *byte == b':')?;
    let name = String::from_utf8(both[..colon].to_vec()).ok()?;
    Some((name, both[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_passwords() {
        let is = |name: &str, password: &str| Some((name.to_owned(), password.into()));
        // The example from RFC 7617, section 2.
        let field = b"Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==";
        assert_eq!(parse_basic_auth(field), is("Aladdin", "open sesame"));
        assert_eq!(parse_basic_auth(b"bASIC  YTpiOmM="), is("a", "b:c"));
        assert_eq!(parse_basic_auth(b"Basic Og=="), is("", ""));
        for wrong in [
            "",
            "Basic",
            "Basic ",
            "Basic YQ==",
            "Bearer YTpi",
            "Basic /zph",
            "Basic ?",
        ] {
            assert_eq!(parse_basic_auth(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
