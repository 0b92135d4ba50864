//! The control loop's handle to the shard threads: sends them assignments and queries, and handles
//! their reports.

mod batching;
mod clock_steps;
mod cores;
mod launcher;
pub(super) mod outage;
mod scaling;

use super::jobs::Change;
use crate::options::{RunError, files_for_shards};
pub(super) use batching::merged;
pub(super) use clock_steps::ClockSteps;
use futures_util::future::try_join_all;
pub(crate) use launcher::ShardLauncher;
use ringscrape_api::Inspector;
use ringscrape_assignment::shard_of;
use ringscrape_cluster::member::JobId;
use ringscrape_remote_write::internal::ShardPoster;
use ringscrape_runtime::clock;
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::{
    AccessLoader, FromShard, Link, MAILBOX_MESSAGES_MAX, Mailbox, Message, RetiredShard,
    ShardHandle, ShardIndex, Shared, TARGETS_PER_MESSAGE_MAX, aggregating, requests,
};
use ringscrape_shard::status::TargetStatus;
use ringscrape_wal::scrape::Scrape;
pub(crate) use scaling::ShardScaling;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tracing::{error, warn};

/// How long shards may take to finish writing their WALs after the flush deadline: an fsync may be
/// slow.
const STOP_TIMEOUT_MS: u64 = 30_000;
/// How long shards that are being replaced go on sending. Nothing is scraped meanwhile.
const RETIRE_FLUSH_MS: u64 = 200;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A large change puts about this many messages into a mailbox at a time. A request to the shard,
/// such as that of `/metrics`, waits behind them.
pub(super) const QUEUED_MAX: usize = 16;
/// How long a large change waits for a shard with more than `QUEUED_MAX` unread messages, before it
/// uses the rest of the mailbox.
const CAPACITY_WAIT_MAX: Duration = Duration::from_millis(100);

/// The shard threads, and the services that they need from the control thread.
pub(crate) struct Shards {
    shared: Shared,
    threads: Vec<ShardHandle>,
    reports: mpsc::Receiver<(ShardIndex, FromShard)>,
    ready: Vec<bool>,
    running_count: usize,
    access: AccessLoader,
    inspector: Inspector,
    /// When a shard was last sent targets.
    assigned_at: Instant,
    targets_at_last_warning: u64,
    /// The shards of adopted WALs, whose samples the samples of these shards may be waiting for.
    awaited_shards: Vec<Mailbox>,
}

/// One shard's endpoints, and the tasks that it has to start for the new or changed ones.
pub(super) type ShardLinks = (Vec<Link>, Vec<ShardPoster>);

/// An input for [`Shards::handle`].
pub(super) type ShardEvent = (ShardIndex, FromShard);

/// A shard's report that concerns the cluster.
pub(super) enum ClusterReport {
    /// The shard has stalled, and waits for permission to resume scraping.
    Paused(ShardIndex),
    /// The last scrapes of targets that move to the named node.
    HandOver(Arc<str>, Vec<Arc<Scrape>>),
}

impl Shards {
    pub(crate) fn new(
        threads: Vec<ShardHandle>,
        reports: mpsc::Receiver<(ShardIndex, FromShard)>,
        shared: Shared,
    ) -> Self {
        Self {
            shared,
            ready: vec![false; threads.len()],
            running_count: threads.len(),
            threads,
            reports,
            access: AccessLoader::default(),
            inspector: Inspector::default(),
            assigned_at: Instant::now(),
            targets_at_last_warning: 0,
            awaited_shards: Vec::new(),
        }
    }

    /// Lets the API and other nodes ask these shards about their targets and series.
    pub(crate) fn with_inspector(mut self, shows_bodies: bool) -> Self {
        self.inspector = Inspector::new(
            requests::ShardInspector::new(self.request_recipients()),
            shows_bodies,
        );
        self
    }

    fn request_recipients(&self) -> impl Iterator<Item = Box<dyn requests::Recipient>> {
        self.threads
            .iter()
            .map(|handle| Box::new(handle.requests.clone()) as _)
    }

    /// Whether all shards can be stopped and replaced now. The result stays valid until they are
    /// next sent targets.
    pub(super) async fn can_retire(&self, is_urgent: bool) -> bool {
        let request = |reply| Message::CanRetire(is_urgent, reply);
        let responses = collect(self.ask(request).await).await;
        // An unread report from a shard may be a handover, which must be handled first.
        responses.is_some_and(|all| !all.contains(&false)) && self.reports.is_empty()
    }

    /// Stops the shards, and returns the state that their replacements inherit.
    ///
    /// # Errors
    /// A shard did not stop cleanly.
    pub(super) async fn retire(&mut self) -> Result<Arc<[RetiredShard]>, RunError> {
        let asked = self.ask(Message::Retire).await;
        let deadline_ms = clock::now_ms().saturating_add_unsigned(RETIRE_FLUSH_MS);
        self.broadcast(|| Message::Stop { deadline_ms }).await;
        // The shards respond once their files are closed, and take a while longer to free their
        // memory.
        let responses = timeout(Duration::from_millis(STOP_TIMEOUT_MS), try_join_all(asked)).await;
        let retired = responses.ok().and_then(Result::ok);
        let running = self.running_count;
        retired.map(Arc::from).ok_or(RunError::Stop { running })
    }

    /// Puts `new` shards in the place of retired ones. The process stays ready.
    pub(super) fn replace_with(&mut self, new: Self) {
        self.inspector.shards().replace(new.request_recipients());
        self.ready.resize(new.len(), true);
        self.threads = new.threads;
        self.reports = new.reports;
        self.running_count = new.running_count;
    }

    /// Makes `stop` also ask the `awaited` shards whether a receiver is down. These shards cannot
    /// tell by themselves, because they send no requests while their samples wait for the `awaited`
    /// ones.
    pub(super) fn with_awaited_shards(self, awaited: Vec<Mailbox>) -> Self {
        Self {
            awaited_shards: awaited,
            ..self
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(super) fn inspector(&self) -> Inspector {
        self.inspector.clone()
    }

    pub(super) fn io(&self) -> Io {
        self.threads
            .first()
            .map(ShardHandle::io)
            .unwrap_or_default()
    }

    pub(super) fn mailboxes(&self) -> Vec<Mailbox> {
        self.threads
            .iter()
            .map(|handle| handle.mailbox.clone())
            .collect()
    }

    pub(super) fn aggregation_recipients(&self) -> Vec<Arc<dyn aggregating::ShardMailbox>> {
        let recipient = |handle: &ShardHandle| Arc::new(handle.mailbox.downgrade()) as _;
        self.threads.iter().map(recipient).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.threads.len()
    }

    pub(super) fn are_ready(&self) -> bool {
        self.ready.iter().all(|ready| *ready)
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<ShardEvent> {
        self.reports.recv().await
    }

    /// Serves a shard's request, or returns it if it concerns the cluster.
    ///
    /// # Errors
    /// A shard has ended, so the process has to stop.
    pub(super) async fn handle(
        &mut self,
        (shard, report): ShardEvent,
    ) -> Result<Option<ClusterReport>, RunError> {
        match report {
            FromShard::Ready => self.ready[shard] = true,
            FromShard::Resolve(_) | FromShard::OldLogsSent { .. } => {}
            FromShard::Access(key) => {
                let mailbox = self.threads[shard].mailbox.clone();
                self.access.ask(key, mailbox, Message::Access);
            }
            FromShard::OldLogScrapes(scrapes) => self.route_old_scrapes(scrapes).await,
            FromShard::Stalled => return Ok(Some(ClusterReport::Paused(shard))),
            FromShard::HandOver { to, scrapes } => {
                return Ok(Some(ClusterReport::HandOver(to, scrapes)));
            }
            FromShard::Stopped(result) => {
                self.running_count -= 1;
                let reason = result
                    .err()
                    .unwrap_or_else(|| "it stopped unexpectedly".to_owned());
                error!(shard, reason, "a shard has ended; stopping the process");
                return Err(RunError::Shard { shard, reason });
            }
        }
        Ok(None)
    }

    pub(super) async fn send(&self, shard: ShardIndex, message: Message) {
        // Ignore the error: a shard that has ended reports that itself.
        let _ = self.threads[shard].mailbox.send(message).await;
    }

    pub(super) async fn broadcast(&self, message: impl Fn() -> Message) {
        for shard in 0..self.len() {
            self.send(shard, message()).await;
        }
    }

    /// Like [`Shards::ask`], but does not wait for space in the mailboxes, so later messages may
    /// arrive first.
    pub(super) fn ask_unordered<T: Send + 'static>(
        &self,
        request: fn(oneshot::Sender<T>) -> Message,
    ) -> Vec<oneshot::Receiver<T>> {
        let threads = self.threads.iter();
        threads.map(|handle| handle.requests.ask(request)).collect()
    }

    /// The messages that give each shard the targets that it has to remove and add. The shards
    /// take turns, so that they work at the same time.
    pub(super) fn messages(changes: Vec<Change>) -> Vec<(ShardIndex, Message)> {
        let mut messages = Vec::new();
        for change in merged(changes) {
            let mut left = Vec::from_iter(
                change
                    .into_iter()
                    .map(|(removed, added)| (removed.into_iter(), added.into_iter())),
            );
            while left.iter().any(|(gone, new)| gone.len() + new.len() > 0) {
                for (shard, (removed, added)) in left.iter_mut().enumerate() {
                    if removed.len() > 0 {
                        let part = removed.take(TARGETS_PER_MESSAGE_MAX).collect();
                        messages.push((shard, Message::Remove(part)));
                    } else if added.len() > 0 {
                        let part = added.take(TARGETS_PER_MESSAGE_MAX).collect();
                        messages.push((shard, Message::Add(part)));
                    }
                }
            }
        }
        messages
    }

    pub(super) async fn assign(&mut self, shard: ShardIndex, targets: Message) {
        self.assigned_at = Instant::now();
        self.send(shard, targets).await;
    }

    /// Gives each shard its endpoints, if they have changed.
    pub(super) async fn send_endpoints(&self, links: Option<Vec<ShardLinks>>) {
        for (shard, (links, posters)) in links.into_iter().flatten().enumerate() {
            self.send(shard, Message::Endpoints(links, posters)).await;
        }
    }

    /// Warns if there are more targets than the limit on open files allows: the first time, and
    /// again whenever their number has grown by a tenth.
    pub(super) fn warn_if_out_of_files(&mut self, targets: u64) {
        let (limit, _) = ringscrape_metrics::nofile_limits();
        let has_grown = targets > self.targets_at_last_warning + self.targets_at_last_warning / 10;
        if targets > files_for_shards(limit) && has_grown {
            self.targets_at_last_warning = targets;
            warn!(
                targets,
                limit,
                "more targets than open files allow: connections beyond the limit are closed \
                 after each scrape, and scrapes may fail; raise the limit (ulimit -n, or \
                 LimitNOFILE= in a systemd unit) above the number of targets"
            );
        }
    }

    /// Completes when no shard has more than [`QUEUED_MAX`] messages to read, or one has held up
    /// the others for too long. Cancel safe.
    pub(super) fn wait_for_capacity(&self) -> impl Future<Output = ()> + use<> {
        let busy = self.threads.iter().filter(|shard| is_busy(&shard.mailbox));
        let busy = busy.map(|shard| shard.mailbox.clone()).collect();
        wait_until_drained(busy, self.assigned_at + CAPACITY_WAIT_MAX)
    }

    /// If the shard's mailbox is nearly full, returns a future that completes when it no longer is.
    /// Filling the mailbox would block the control loop, which could then respond to no request.
    pub(super) fn wait_if_nearly_full(
        &self,
        shard: ShardIndex,
    ) -> Option<impl Future<Output = ()> + use<>> {
        until_not_full(&self.threads[shard].mailbox)
    }

    /// Asks for the statuses of all targets or those of `job`, including targets whose assignments
    /// are still in the shards' mailboxes.
    pub(super) async fn all_statuses(
        &self,
        job: Option<JobId>,
    ) -> impl Future<Output = Option<Vec<Vec<TargetStatus>>>> + Send + use<> {
        let mailboxes_read = self.ask(|done| Message::StatusesOf(Vec::new(), done)).await;
        let inspector = self.inspector();
        async move {
            collect(mailboxes_read).await?;
            let statuses = timeout(RESPONSE_TIMEOUT, inspector.shards().statuses(job)).await;
            statuses.ok()?.ok()
        }
    }

    /// Sends a request to all shards; [`collect`] waits for the responses.
    pub(super) async fn ask<T>(
        &self,
        request: impl Fn(oneshot::Sender<T>) -> Message,
    ) -> Vec<oneshot::Receiver<T>> {
        ask_each(&self.mailboxes(), request).await
    }

    /// Tells the shards that other targets continue the series of the removed ones with `keys`.
    pub(super) async fn keep_series(&self, keys: Vec<u64>) {
        for (shard, keys) in self.by_shard(keys, |key| *key) {
            self.send(shard, Message::KeepSeries(keys)).await;
        }
    }

    /// Asks for the statuses of the targets with these keys.
    pub(super) async fn ask_statuses(
        &self,
        keys: Vec<u64>,
    ) -> Vec<oneshot::Receiver<Vec<TargetStatus>>> {
        let mut asked = Vec::new();
        for (shard, keys) in self.by_shard(keys, |key| *key) {
            let (reply, response) = oneshot::channel();
            self.send(shard, Message::statuses_in_slices(keys, reply))
                .await;
            asked.push(response);
        }
        asked
    }

    /// Groups items by the shard of their target, leaving out shards that get none.
    fn by_shard<T: Clone>(
        &self,
        items: Vec<T>,
        key: fn(&T) -> u64,
    ) -> impl Iterator<Item = (ShardIndex, Vec<T>)> {
        let mut groups = vec![Vec::new(); self.len()];
        for item in items {
            groups[shard_of(key(&item), self.len())].push(item);
        }
        let groups = groups.into_iter().enumerate();
        groups.filter(|(_, group)| !group.is_empty())
    }

    /// Passes the last scrapes found in a former WAL to the shards that now have their targets.
    async fn route_old_scrapes(&self, scrapes: Vec<Arc<Scrape>>) {
        for (shard, scrapes) in self.by_shard(scrapes, |scrape| scrape.target.key) {
            self.send(shard, Message::OldWalScrapes(scrapes)).await;
        }
    }

    /// Lets the shards send for at most `flush_ms` more, and waits until they have ended. With
    /// `stops_early` they do not wait for receivers that are down.
    pub(super) async fn stop(mut self, flush_ms: u64, stops_early: bool) -> Result<(), RunError> {
        let deadline_ms = clock::now_ms().saturating_add_unsigned(flush_ms);
        self.broadcast(|| Message::Stop { deadline_ms }).await;
        if stops_early {
            crate::task::spawn(outage::cut_flush_short(
                self.mailboxes(),
                self.awaited_shards.clone(),
            ));
        }
        let limit = Duration::from_millis(flush_ms.saturating_add(STOP_TIMEOUT_MS));
        let Ok(result) = timeout(limit, self.wait_stopped()).await else {
            return Err(RunError::Stop {
                running: self.running_count,
            });
        };
        for shard in self.threads {
            shard.join();
        }
        result
    }

    async fn wait_stopped(&mut self) -> Result<(), RunError> {
        let mut result = Ok(());
        while self.running_count > 0
            && let Some((shard, report)) = self.reports.recv().await
        {
            if let FromShard::Stopped(stopped) = report {
                self.running_count -= 1;
                if let Err(reason) = stopped {
                    error!(shard, reason, "a shard did not stop cleanly");
                    result = Err(RunError::Shard { shard, reason });
                }
            }
        }
        result
    }
}

fn is_busy(mailbox: &Mailbox) -> bool {
    MAILBOX_MESSAGES_MAX - mailbox.capacity() > QUEUED_MAX && !mailbox.is_closed()
}

fn until_not_full(mailbox: &Mailbox) -> Option<impl Future<Output = ()> + use<>> {
    let is_full =
        |mailbox: &Mailbox| mailbox.capacity() < MAILBOX_MESSAGES_MAX / 4 && !mailbox.is_closed();
    let mailbox = is_full(mailbox).then(|| mailbox.clone())?;
    Some(async move {
        while is_full(&mailbox) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
}

/// Waits until no mailbox is busy, or until `deadline`. It polls instead of reserving capacity,
/// because requests to the shards would queue behind a reservation.
async fn wait_until_drained(mailboxes: Vec<Mailbox>, deadline: Instant) {
    // Let the tasks that complete responses run.
    tokio::task::yield_now().await;
    while mailboxes.iter().any(is_busy) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Waits for the responses of all shards. Returns `None` if any is missing, because a partial sum
/// would look like a counter reset.
pub(super) async fn collect<T>(asked: Vec<oneshot::Receiver<T>>) -> Option<Vec<T>> {
    let mut responses = Vec::with_capacity(asked.len());
    for response in asked {
        responses.push(timeout(RESPONSE_TIMEOUT, response).await.ok()?.ok()?);
    }
    Some(responses)
}

/// Sends a request to all shards, like [`Shards::ask`], for tasks that have only the shards'
/// mailboxes.
pub(super) async fn ask_each<T>(
    mailboxes: &[Mailbox],
    request: impl Fn(oneshot::Sender<T>) -> Message,
) -> Vec<oneshot::Receiver<T>> {
    let mut asked = Vec::with_capacity(mailboxes.len());
    for mailbox in mailboxes {
        let (reply, response) = oneshot::channel();
        // Ignore the error: a shard that has ended reports that itself.
        let _ = mailbox.send(request(reply)).await;
        asked.push(response);
    }
    asked
}

/// Collects the shards' responses in a task, merges them with `combine` on a blocking thread and
/// sends the result to `reply`. If a shard does not respond, `reply` is dropped.
pub(super) fn reply_with<T: Send + 'static, R: Send + 'static>(
    asked: Vec<oneshot::Receiver<T>>,
    reply: oneshot::Sender<R>,
    combine: impl FnOnce(Vec<T>) -> R + Send + 'static,
) {
    crate::task::spawn(async move {
        if let Some(responses) = collect(asked).await {
            crate::task::blocking(move || drop(reply.send(combine(responses))));
        }
    });
}

pub(super) fn flatten<T>(by_shard: Vec<Vec<T>>) -> Vec<T> {
    by_shard.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_for_a_busy_shard_leaves_room_for_requests_and_has_an_end() {
        let (mailbox, mut messages) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        for _ in 0..=QUEUED_MAX {
            mailbox.try_send(Message::Resume).unwrap();
        }
        wait_until_drained(vec![mailbox.clone()], Instant::now()).await;
        let far = Instant::now() + Duration::from_secs(86_400);
        let mut waiting = std::pin::pin!(wait_until_drained(vec![mailbox.clone()], far));
        for _ in 0..3 {
            let waited = timeout(Duration::from_millis(1), &mut waiting).await;
            assert!(waited.is_err());
            mailbox.try_send(Message::Resume).unwrap();
        }
        while messages.try_recv().is_ok() {}
        waiting.await;
    }

    #[tokio::test]
    async fn a_change_leaves_room_in_the_mailbox_of_a_stalled_shard() {
        let (mailbox, mut messages) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        while until_not_full(&mailbox).is_none() {
            mailbox.try_send(Message::Resume).unwrap();
        }
        assert!(mailbox.capacity() > QUEUED_MAX);
        let drained = until_not_full(&mailbox).unwrap();
        messages.try_recv().unwrap();
        drained.await;
    }
}
