//! Sends a real WAL over HTTP to a receiver that fails every third request.

use super::bench::{expected_series, now_of, queue_options, source};
use super::decode::{TimeSeries, decode_body};
use super::model::endpoint;
use super::post::{serve, start_poster};
use crate::post::{PosterReply, ShardRequest};
use crate::read::from_log::EndpointReader;
use crate::{Now, Polled, ShardQueue};
use axum::body::Body;
use axum::extract::State;
use axum::http::{Request as HttpRequest, StatusCode};
use ringscrape_model::settings::CompressionChoice;
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::storage::MemoryStorage;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The number of requests received, and the series of the accepted ones.
type Server = Arc<Mutex<(u64, Vec<TimeSeries>)>>;

async fn receive(State(server): State<Server>, request: HttpRequest<Body>) -> StatusCode {
    let body = axum::body::to_bytes(request.into_body(), 1 << 20)
        .await
        .unwrap();
    let mut server = server.lock().unwrap();
    server.0 += 1;
    if server.0.is_multiple_of(3) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    server.1.extend(decode_body(&body).series);
    StatusCode::OK
}

/// A minimal shard with one endpoint's queue, reader and channels.
struct Shard {
    queue: ShardQueue,
    reader: EndpointReader,
    requests: mpsc::Sender<ShardRequest>,
    responses: mpsc::UnboundedReceiver<PosterReply>,
    allowance: u32,
}

impl Shard {
    fn tick(&mut self, wal: &mut ShardLog, now: Now) -> Polled {
        while let Ok(message) = self.responses.try_recv() {
            match message {
                PosterReply::Allowance { requests, .. } => self.allowance = requests,
                PosterReply::Ended {
                    id,
                    result,
                    elapsed_us,
                } => self.queue.on_result(id, &result, elapsed_us, now),
            }
        }
        let stats = self.queue.stats();
        let free = self.allowance.saturating_sub(stats.requests_in_flight);
        let mut requests = Vec::new();
        let mut source = self.reader.over(wal);
        let polled = self.queue.poll(&mut source, now, free, &mut requests);
        for request in requests {
            let request = ShardRequest {
                shard: 0,
                request,
                backlog_samples: stats.samples_pending,
            };
            self.requests.try_send(request).expect("room for all");
        }
        let (low_water, highest_sent) = self.queue.cursor();
        wal.cursors_mut().advance("test", low_water, highest_sent);
        polled
    }
}

#[tokio::test]
async fn what_is_logged_arrives_over_http() {
    let server = Server::default();
    let router = axum::Router::new()
        .fallback(receive)
        .with_state(server.clone());
    let mut endpoint = endpoint();
    endpoint.url = format!("http://{}/write", serve(router).await);
    endpoint.compression = CompressionChoice::Auto;
    endpoint.queue.samples_per_send_max = 7;
    endpoint.queue.batch_send_deadline_ms = 5;
    endpoint.queue.backoff_min_ms = 1;

    let mut wal = ShardLog::new(LogOptions::default(), 1);
    let start = wal.end();
    wal.cursors_mut().add("test", start);
    let options = queue_options(endpoint.clone(), (start, start), start);
    let started = Instant::now();
    let now = || now_of(started.elapsed().as_millis() as u64);
    let storage = Arc::new(MemoryStorage::new());
    let reader = EndpointReader::new("test", storage, "/wal".into());
    let mut poster = start_poster(&endpoint, 1);
    let mut shard = Shard {
        queue: ShardQueue::open(options, now()),
        reader,
        requests: poster.requests,
        responses: poster.responses.remove(0),
        allowance: 1,
    };

    let mut expected = Vec::new();
    for turn in 0..30 {
        for key in 0..3_u64 {
            let scrape = source(key, 1 + 4 * key as usize).scrape(turn, || turn as f64);
            expected.extend(expected_series(&scrape));
            wal.append(Arc::new(scrape), turn);
        }
        shard.tick(&mut wal, now());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    shard.queue.flush();
    loop {
        let polled = shard.tick(&mut wal, now());
        if polled.at_end && shard.queue.is_drained() {
            break;
        }
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "{:?}",
            shard.queue
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(wal.cursors().get("test").unwrap().low_water, wal.end());
    // Samples of different targets may be reordered, but those of one series may not.
    let mut got = server.lock().unwrap().1.clone();
    got.sort_by_key(|series| series.labels.clone());
    expected.sort_by_key(|series| series.labels.clone());
    assert_eq!(got, expected);
    let stats = shard.queue.stats();
    assert!(stats.requests[5] > 0 && stats.samples_failed() == 0);
}
