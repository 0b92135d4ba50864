//! Returns the series of a target's last scrape in batches, so that another thread can filter them.

use super::lookup::{InspectError, find, last_scrape_of};
use super::{InspectionTask, Recipient, ShardView, StepFn, StepResult};
use crate::targets::cardinality::Stage;
use ringscrape_model::labels::Labels;
use ringscrape_scrape::listing::{SeriesReader, SeriesRun, SeriesStatus};
use ringscrape_wal::definition as wal;
use std::sync::Arc;
use tokio::sync::mpsc::{self, error::TrySendError};

/// A batch is full with this many bytes of labels.
const BATCH_BYTES: usize = 1 << 20;

type Batch = Result<Vec<(Labels, SeriesStatus)>, InspectError>;

/// The series of one scrape. The shard reads one batch ahead, and stops when this is dropped.
#[derive(Debug)]
pub struct SeriesBatches {
    shard: Arc<dyn Recipient>,
    batches: mpsc::Receiver<Batch>,
}

impl SeriesBatches {
    pub(super) async fn ask(shard: Arc<dyn Recipient>, key: u64, stage: Stage) -> Self {
        let (out, batches) = mpsc::channel(1);
        shard
            .send(InspectionTask(Box::new(move || list_step(key, stage, out))))
            .await;
        Self { shard, batches }
    }

    /// The next batch. The last one is empty.
    pub async fn next(&mut self) -> Batch {
        let batch = self.batches.recv().await.ok_or(InspectError::Stopping)?;
        let (wake, _) = InspectionTask::new(|| |_: &ShardView| Some(()));
        self.shard.send(wake).await;
        batch
    }
}

/// A target's labels, and the runs of its series that have not been read.
type UnreadSeries = (Arc<wal::Target>, std::vec::IntoIter<SeriesRun>);

fn last_scrape(
    shard: &ShardView,
    key: u64,
    stage: Stage,
) -> Result<Option<UnreadSeries>, InspectError> {
    let entry = find(shard.scrapes.targets, key)?;
    let known = last_scrape_of(shard, entry).filter(|scraped| scraped.has_series_at(stage));
    Ok(known.map(|scraped| (scraped.wal_target(), scraped.runs(stage).into_iter())))
}

fn list_step(key: u64, stage: Stage, out: mpsc::Sender<Batch>) -> StepFn {
    let mut unread = None;
    let mut reader = SeriesReader::default();
    let mut batch = Vec::new();
    let mut bytes = 0;
    Box::new(move |shard| {
        let permit = match out.try_reserve() {
            Ok(permit) => permit,
            Err(TrySendError::Full(())) => return StepResult::Waiting,
            Err(TrySendError::Closed(())) => return StepResult::Ended,
        };
        let unread = unread.get_or_insert_with(|| last_scrape(shard, key, stage));
        if let Err(error) = unread {
            permit.send(Err(*error));
            return StepResult::Ended;
        }
        if bytes < BATCH_BYTES
            && let Ok(Some((own, runs))) = unread
            && let Some(run) = runs.next()
        {
            reader.read(&run, &mut |series, fate| {
                let labels = series.labels(own);
                bytes += labels.byte_len();
                batch.push((labels, fate));
            });
            return StepResult::Progressed;
        }
        let is_last = batch.is_empty();
        permit.send(Ok(std::mem::take(&mut batch)));
        bytes = 0;
        if is_last {
            StepResult::Ended
        } else {
            StepResult::Progressed
        }
    })
}
