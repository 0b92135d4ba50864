//! Lets the API's requests to other nodes take turns, so that handovers and fences find streams.

use ringscrape_runtime::task;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// How many streams between nodes the API may take in each direction. An older node accepts 32 from
/// one address, and handovers need some.
pub(crate) const STREAMS_MAX: usize = 24;
/// How long a stream waits for a node that stands still.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// The requests of all routes that other nodes have not answered yet.
static ASKED: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// Takes a place in `ASKED` until the sender tells of an answer, or else for `time_max`. A stream
/// outlasts its caller if the other node is silent or older.
async fn take_stream(time_max: Duration) -> oneshot::Sender<()> {
    let (place, (sender, answered)) = (ASKED.acquire().await, oneshot::channel());
    task::spawn(async move {
        tokio::select! {
            Ok(()) = answered => {}
            () = tokio::time::sleep(time_max) => {}
        }
        drop(place);
    });
    sender
}

/// Asks another node. The `timeout` begins when it is this request's turn.
pub(crate) async fn ask_in_turn<A: Future<Output = Result<Vec<u8>, String>>>(
    ask: impl FnOnce() -> A,
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    let answered = take_stream(timeout.max(HANDSHAKE)).await;
    let answer = tokio::time::timeout(timeout, ask()).await;
    let answer = answer.map_err(|_| format!("no answer within {timeout:?}"))?;
    let _is_free_already = answered.send(());
    answer
}
