//! Parses the objects of one page of a list on several threads, while the rest of the page is still
//! arriving.

use crate::objects::batch::Batch;
use crate::objects::read::ParsedObject;
use crate::objects::resource::Resource;
use ringscrape_runtime::task;
use std::collections::VecDeque;
use std::sync::LazyLock;
use tokio::sync::oneshot;

/// The maximum number of parsing threads. More would only wait for the thread that receives and
/// splits the list.
const THREADS_MAX: usize = 4;

type Objects = Result<Vec<ParsedObject>, String>;

/// Takes the JSON of objects, and gives them back as records in the same order.
pub(super) struct ListReader {
    resource: Resource,
    current_batch: Batch,
    running: VecDeque<oneshot::Receiver<Objects>>,
}

impl ListReader {
    pub(super) fn new(resource: Resource) -> Self {
        Self {
            resource,
            current_batch: Batch::default(),
            running: VecDeque::new(),
        }
    }

    /// Adds an object. If all threads are busy, waits for the oldest objects and returns them.
    pub(super) async fn push(&mut self, object: &[u8]) -> Objects {
        static THREADS: LazyLock<usize> = LazyLock::new(|| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            cores.min(THREADS_MAX)
        });
        self.current_batch.push(object);
        if self.current_batch.is_oversized() {
            // Reading takes several times an object's size, so do not read many huge ones at once.
            return self.finish().await;
        } else if !self.current_batch.is_full() {
            return Ok(Vec::new());
        }
        let oldest = match self.running.len() >= *THREADS {
            true => self.oldest().await?,
            false => Vec::new(),
        };
        let batch = std::mem::take(&mut self.current_batch);
        let resource = self.resource;
        self.running
            .push_back(task::blocking(move || batch.read(resource)));
        Ok(oldest)
    }

    /// Returns the objects that are left. A short list needs no other thread.
    pub(super) async fn finish(&mut self) -> Objects {
        let last = std::mem::take(&mut self.current_batch).read(self.resource);
        let mut all = Vec::new();
        while !self.running.is_empty() {
            all.extend(self.oldest().await?);
        }
        all.extend(last?);
        Ok(all)
    }

    async fn oldest(&mut self) -> Objects {
        match self.running.pop_front() {
            Some(read) => read
                .await
                .map_err(|_| "the thread that reads the list has ended")?,
            None => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of `count` pods of 10 kB each, of which the one at `broken` is not valid.
    async fn keys(count: usize, broken: Option<usize>) -> Result<Vec<String>, String> {
        let mut reader = ListReader::new(Resource::Pod);
        let mut all = Vec::new();
        for n in 0..count {
            let pad = " ".repeat(10_000);
            let colon = if broken == Some(n) { "" } else { ":" };
            let pod = format!(r#"{{"metadata"{colon}{{"namespace":"n","name":"{n}"}}{pad}}}"#);
            all.extend(reader.push(pod.as_bytes()).await?);
            assert!(reader.running.len() <= THREADS_MAX);
        }
        all.extend(reader.finish().await?);
        Ok(Vec::from_iter(
            all.iter().map(|read| read.record.key().to_owned()),
        ))
    }

    #[tokio::test]
    async fn objects_come_back_in_order_however_many_batches_they_fill() {
        for count in [0, 1, 26, 27, 28, 300] {
            let expected = Vec::from_iter((0..count).map(|n| format!("n/{n}")));
            assert_eq!(keys(count, None).await, Ok(expected));
        }
    }

    #[tokio::test]
    async fn a_huge_object_is_returned_at_once_with_all_before_it() {
        let pod = |pad| format!(r#"{{"metadata":{{"name":"a"}}{}}}"#, " ".repeat(pad));
        let mut reader = ListReader::new(Resource::Pod);
        let first = reader.push(pod(300_000).as_bytes()).await.unwrap();
        let second = reader.push(pod(4_000_000).as_bytes()).await.unwrap();
        assert_eq!((first.len(), second.len()), (0, 2));
    }

    #[tokio::test]
    async fn a_broken_object_fails_the_list_wherever_it_is() {
        for broken in [0, 150, 280, 299] {
            let error = keys(300, Some(broken)).await.unwrap_err();
            assert!(error.contains("not valid"), "{error}");
        }
    }
}
