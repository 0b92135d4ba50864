//! Serves gRPC in front of the proxy, as a gateway without a queue would.

use std::net::{IpAddr, SocketAddr, TcpListener};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, Request, Response};
use tokio::sync::oneshot;

use crate::http::client;

/// Serves until it is dropped.
pub(super) struct Gateway {
    pub(super) address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

impl Gateway {
    pub(super) fn start(host: IpAddr, proxy: SocketAddr) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let listener = TcpListener::bind((host, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let (_stop, stopped) = oneshot::channel();
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, proxy));
            }
        });
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Self { address, _stop })
    }
}

async fn serve(stream: tokio::net::TcpStream, proxy: SocketAddr) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut connection = h2::server::handshake(stream).await.ok()?;
    loop {
        let (request, reply) = connection.accept().await?.ok()?;
        tokio::spawn(forward(request, reply, proxy));
    }
}

/// Returns `None`, which resets the stream, if the proxy hangs up.
async fn forward(
    request: Request<RecvStream>,
    mut reply: SendResponse<Bytes>,
    proxy: SocketAddr,
) -> Option<()> {
    let (head, mut stream) = request.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk.ok()?;
        stream.flow_control().release_capacity(chunk.len()).ok()?;
        body.extend_from_slice(&chunk);
    }
    let message = body.get(5..)?.to_vec();
    let headers = format!(
        "Authorization: {}\r\nContent-Type: application/x-protobuf\r\nContent-Length: {}\r\n",
        head.headers.get("authorization")?.to_str().ok()?,
        message.len()
    );
    let send = move || client::send(proxy, "POST", "/api/v1/write", &headers, &message);
    let (status, text) = tokio::task::spawn_blocking(send).await.ok()?.ok()?;
    let code: u16 = match status {
        200..=299 => 0,
        400 => 3,
        401 => 16,
        _ => 14,
    };
    let escaped = String::from_iter(text.iter().take(500).map(|byte| format!("%{byte:02X}")));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", code.into());
    trailers.insert("grpc-message", escaped.parse().ok()?);
    let head = Response::builder().header("content-type", "application/grpc");
    let mut out = reply.send_response(head.body(()).ok()?, false).ok()?;
    if code == 0 {
        out.send_data(Bytes::from_static(&[0; 5]), false).ok()?;
    }
    out.send_trailers(trailers).ok()
}
