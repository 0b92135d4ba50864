//! Limits how many requests the API has open to other nodes, so that streams remain free for the
//! messages about handovers and fences.

use ringscrape_runtime::task;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// How many streams between nodes the API may use in each direction. A node of an older release
/// accepts 32 from one address, and handovers need some of those.
pub(crate) const STREAMS_MAX: usize = 24;
/// How long a stream to an unresponsive node stays open while it waits for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// One permit per request to another node that has no response yet. All routes share them.
static STREAM_PERMITS: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// Holds one of the `STREAM_PERMITS` until the returned sender signals a response, or else for
/// `time_max`. The permit is not tied to the caller, because the stream stays open without it if
/// the other node is unresponsive or of an older release.
async fn acquire_stream(time_max: Duration) -> oneshot::Sender<()> {
    let permit = STREAM_PERMITS.acquire().await;
    let (sender, response) = oneshot::channel();
    task::spawn(async move {
        tokio::select! {
            Ok(()) = response => {}
            () = tokio::time::sleep(time_max) => {}
        }
        drop(permit);
    });
    sender
}

/// Sends a request to another node. The `timeout` begins once the request has a permit.
pub(crate) async fn ask_with_permit<A: Future<Output = Result<Vec<u8>, String>>>(
    ask: impl FnOnce() -> A,
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    let responded = acquire_stream(timeout.max(HANDSHAKE_TIMEOUT)).await;
    let response = tokio::time::timeout(timeout, ask()).await;
    let response = response.map_err(|_| format!("no response within {timeout:?}"))?;
    let _is_free_already = responded.send(());
    response
}
