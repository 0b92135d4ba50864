//! Makes a blocking request to a local address and returns the response.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: u64 = 256 << 20;

/// Sends a GET request for `path` to `address` and returns the body of a 200 response.
///
/// # Errors
/// `Http` if the connection fails or times out after 5 s, or the status is not 200.
pub(crate) fn get(address: SocketAddr, path: &str) -> Result<Vec<u8>, Error> {
    get_within(address, path, TIMEOUT)
}

/// Like [`get`], and waits this long for the response.
pub(crate) fn get_within(
    address: SocketAddr,
    path: &str,
    wait: Duration,
) -> Result<Vec<u8>, Error> {
    match send_within(address, "GET", path, "", &[], wait)? {
        (200, body) => Ok(body),
        (status, _) => Err(Error::Http {
            url: format!("http://{address}{path}"),
            reason: format!("status {status}"),
        }),
    }
}

/// Sends a request and returns the status and body of the response. `headers` are complete lines.
///
/// # Errors
/// `Http` if the connection fails or times out after 5 s.
pub(crate) fn send(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> Result<(u16, Vec<u8>), Error> {
    send_within(address, method, path, headers, body, TIMEOUT)
}

fn send_within(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
    wait: Duration,
) -> Result<(u16, Vec<u8>), Error> {
    let fail = |reason: String| Error::Http {
        url: format!("http://{address}{path}"),
        reason,
    };
    let io = |error: std::io::Error| fail(error.to_string());
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).map_err(io)?;
    stream.set_read_timeout(Some(wait)).map_err(io)?;
    stream.set_write_timeout(Some(TIMEOUT)).map_err(io)?;
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n"
    );
    stream
        .write_all(&[request.as_bytes(), body].concat())
        .map_err(io)?;
    let mut reply = Vec::new();
    stream
        .take(BODY_BYTES_MAX)
        .read_to_end(&mut reply)
        .map_err(io)?;
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    match response.parse(&reply) {
        Ok(httparse::Status::Complete(head)) => {
            let status = response.code.unwrap_or_default();
            Ok((status, reply.split_off(head)))
        }
        _ => Err(fail("no HTTP response".into())),
    }
}
