//! Hands out the series of a target's last scrape in batches, so that another thread selects them.

use super::lookup::{InspectError, find, scraped};
use super::{Progress, Recipient, Task, View, Work};
use crate::targets::cardinality::Stage;
use ringscrape_model::labels::Labels;
use ringscrape_scrape::listing::{Fate, SeriesReader, SeriesRun};
use ringscrape_wal::definition as wal;
use std::sync::Arc;
use tokio::sync::mpsc::{self, error::TrySendError};

/// A batch is full with this many bytes of labels.
const BATCH_BYTES: usize = 1 << 20;

type Batch = Result<Vec<(Labels, Fate)>, InspectError>;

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
            .send(Task(Box::new(move || listing(key, stage, out))))
            .await;
        Self { shard, batches }
    }

    /// The next batch. The last one is empty.
    pub async fn next(&mut self) -> Batch {
        let batch = self.batches.recv().await.ok_or(InspectError::Stopping)?;
        let (wake, _) = Task::new(|| |_: &View| Some(()));
        self.shard.send(wake).await;
        batch
    }
}

/// A target's labels, and the runs of its series that have not been read.
type Unread = (Arc<wal::Target>, std::vec::IntoIter<SeriesRun>);

fn last_scrape(shard: &View, key: u64, stage: Stage) -> Result<Option<Unread>, InspectError> {
    let entry = find(shard.scrapes.targets, key)?;
    let known = scraped(shard, entry).filter(|one| one.knows(stage));
    Ok(known.map(|one| (one.logged_target(), one.runs(stage).into_iter())))
}

fn listing(key: u64, stage: Stage, out: mpsc::Sender<Batch>) -> Work {
    let (mut unread, mut reader) = (None, SeriesReader::default());
    let (mut batch, mut bytes) = (Vec::new(), 0);
    Box::new(move |shard| {
        let place = match out.try_reserve() {
            Ok(place) => place,
            Err(TrySendError::Full(())) => return Progress::Waits,
            Err(TrySendError::Closed(())) => return Progress::Ended,
        };
        let unread = unread.get_or_insert_with(|| last_scrape(shard, key, stage));
        if let Err(error) = unread {
            place.send(Err(*error));
            return Progress::Ended;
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
            return Progress::Made;
        }
        let is_last = batch.is_empty();
        place.send(Ok(std::mem::take(&mut batch)));
        bytes = 0;
        if is_last {
            Progress::Ended
        } else {
            Progress::Made
        }
    })
}
