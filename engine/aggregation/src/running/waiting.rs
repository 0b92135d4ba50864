//! Holds back the records of a target that has come without its inputs, until the node that has
//! counted it last gives them up. After a restart of all nodes, that one may not be running yet.
//!
//! If the target moves on meanwhile, its handover has a *promise*, and the next owner waits too.

use super::Running;
use super::outlook::{NOTICE_MS, Outlook, Round};
use crate::LOOKBACK_MS;
use crate::collector::{Collector, Parcel};
use crate::coverage::Facts;
use crate::inquiry::{Asked, Finding, Findings, PARCEL_BYTES_MAX};
use crate::record::Note;
use crate::takeovers::{RETURN_MS, Takeovers};
use crate::want::{Reason, Want};
use ahash::AHashMap;
use ringscrape_wal::scrape::Scrape;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The scrapes that wait have at most this many samples, of 8 bytes each.
const SAMPLES_MAX: usize = if cfg!(test) { 64 } else { 16 << 20 };
/// How often all waits and sources are looked at, unless an interval is about to be closed.
const SCAN_MS: u64 = 250;

/// What a record tells a rule of a target. The times are those of the records.
#[derive(Debug)]
pub(super) enum News {
    Scrape(Arc<Scrape>, Facts),
    Parcel(Box<Parcel>, i64),
    Note(Note, i64),
}

#[derive(Debug)]
struct Wait {
    want: Want,
    since_ms: i64,
    outlook: Outlook,
    /// False while its scrapes show no input. It waits anyway, since it may have had some.
    may_feed: bool,
    /// The records that are held back, beginning with the first scrape or the promise.
    news: Vec<News>,
}

/// A rule's targets that wait, and what it keeps for those of other nodes.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    targets: BTreeMap<u64, Wait>,
    samples: usize,
    scanned_ms: i64,
    /// As `Collector::overdue`.
    overdue: Vec<Want>,
    /// The promises whose targets no longer wait, until their parcels are made.
    due: Vec<Want>,
    /// Parcels, and when they were made. They are kept because an answer may be lost.
    given: BTreeMap<Want, (Parcel, i64)>,
    /// The times of the targets' last staleness markers, while another node may be keeping them.
    ended_ms: BTreeMap<u64, i64>,
    /// When inputs were last seen to be lost in a way that the cluster does not know of.
    pub(super) lost_ms: i64,
}

impl News {
    fn samples(&self) -> usize {
        match self {
            Self::Scrape(scrape, _) => scrape.values.len(),
            _ => 0,
        }
    }

    fn may_feed(&self, collector: &mut Collector) -> bool {
        match self {
            Self::Scrape(scrape, _) => collector.may_match(scrape),
            Self::Parcel(..) => true,
            Self::Note(..) => false,
        }
    }

    /// When a promise was last passed on, or 0. Until then, it counts from before what it promises.
    fn passed_ms(&self) -> i64 {
        match self {
            Self::Parcel(own, _)
                if own
                    .promised()
                    .is_some_and(|it| it.at_ms <= own.source.from_ms) =>
            {
                own.source.from_ms
            }
            _ => 0,
        }
    }

    /// What the next owner must ask for, if this record hands the target `key` over.
    fn promised(&self, key: u64) -> Option<Want> {
        match *self {
            Self::Note(Note::Left { at_ms }, _) => Some(Want {
                at_ms,
                key,
                reason: Reason::Promised,
            }),
            _ => None,
        }
    }
}

impl Wait {
    fn promise(&self) -> Option<Parcel> {
        let newest = || self.news.iter().rev();
        let want = newest().find_map(|one| one.promised(self.want.key))?;
        let last_ms = newest().find_map(|one| match one {
            News::Scrape(scrape, _) => Some(scrape.timestamp_ms),
            News::Parcel(parcel, _) => Some(parcel.source.last_ms),
            News::Note(..) => None,
        })?;
        Some(Parcel::promise(want, last_ms))
    }
}

impl Running {
    /// Passes news of the target `key` to the collector, unless it has to wait.
    pub(super) fn admit(&mut self, key: u64, news: News) {
        if let Some(wait) = self.waiting.targets.get_mut(&key) {
            let is_late_handover = |own: &Parcel| {
                !wait.want.is_promised() && (1..wait.want.at_ms).contains(&own.source.last_ms)
            };
            if matches!(&news, News::Parcel(own, _) if is_late_handover(own)) {
                let held = self.end_wait(key);
                return self.replay(key, [news].into_iter().chain(held));
            }
            self.waiting.samples += news.samples();
            wait.may_feed = wait.may_feed || news.may_feed(&mut self.collector);
            return wait.news.push(news);
        }
        let process = &self.collector.process;
        let want = match &news {
            _ if process.is_replaying => None,
            News::Scrape(scrape, facts) => self.collector.want_for(scrape, *facts),
            News::Parcel(parcel, _) => parcel.promised(),
            News::Note(..) => None,
        };
        let Some(want) = want else {
            return self.apply(key, news);
        };
        if want.is_promised() {
            // A handover that has gone astray may come back to the node that made the promise.
            self.pack(Vec::new());
            if let Some((parcel, _)) = self.waiting.given.get(&want) {
                let (mut own, at_ms) = (parcel.clone(), parcel.source.from_ms);
                own.pass_on(news.passed_ms());
                return self.collector.import(own, at_ms);
            }
        }
        self.waiting.samples += news.samples();
        let wait = Wait {
            want,
            since_ms: self.collector.process.now_ms,
            outlook: Outlook::default(),
            may_feed: news.may_feed(&mut self.collector),
            news: vec![news],
        };
        self.waiting.targets.insert(key, wait);
    }

    fn apply(&mut self, key: u64, news: News) {
        match news {
            News::Scrape(scrape, facts) => {
                if scrape.layout.len == 0 && self.may_others_keep() {
                    self.waiting.ended_ms.insert(key, scrape.timestamp_ms);
                }
                if self.collector.add(&scrape, facts) {
                    self.timeout_ms = self.timeout_ms.max(facts.timeout_ms);
                }
            }
            News::Parcel(parcel, at_ms) => self.collector.import(*parcel, at_ms),
            News::Note(note, at_ms) => self.collector.note(key, &note, at_ms),
        }
    }

    /// Whether the cluster has lately been without owners.
    fn may_others_keep(&self) -> bool {
        let process = &self.collector.process;
        (process.takeovers.iter()).any(|own| own.founded_ms > process.now_ms - LOOKBACK_MS)
    }

    fn end_wait(&mut self, key: u64) -> std::vec::IntoIter<News> {
        let wait = self.waiting.targets.remove(&key);
        let news = wait.map_or_else(Vec::new, |own| own.news);
        self.waiting.samples -= news.iter().map(News::samples).sum::<usize>();
        self.waiting.scanned_ms = 0;
        news.into_iter()
    }

    fn replay(&mut self, key: u64, held: impl Iterator<Item = News>) {
        for news in held {
            let is_taken = |_: &Want| !self.waiting.targets.contains_key(&key);
            let promised = news.promised(key).filter(is_taken);
            self.waiting.due.extend(promised);
            self.admit(key, news);
        }
    }

    /// Lets a target go on without its inputs. If it is unknown to all nodes, it has had none.
    fn give_up(&mut self, key: u64) {
        let outlook = self.waiting.targets.get(&key).map(|own| &own.outlook);
        let is_unknown = outlook.is_some_and(Outlook::is_unknown);
        let is_lost = outlook.is_some_and(Outlook::is_lost);
        let mut held = self.end_wait(key);
        if let Some(first) = held.next() {
            if let News::Scrape(scrape, facts) = &first {
                let is_unknown = is_unknown && !self.knows_of_loss(facts.interval_ms);
                self.collector
                    .begin_alone(scrape, *facts, (is_unknown, is_lost));
            }
            self.apply(key, first);
        }
        self.replay(key, held);
    }

    /// Ends all waits, because the rule or its process ends.
    pub(super) fn stop_waiting(&mut self) {
        while let Some((&key, _)) = self.waiting.targets.first_key_value() {
            self.give_up(key);
        }
    }

    /// Ends the waits that are too long or too large. Returns the time until which intervals may be
    /// closed, if they are complete until `complete_ms`.
    pub(super) fn tend_waits(&mut self, complete_ms: i64) -> i64 {
        let now_ms = self.collector.process.now_ms;
        let is_full = self.waiting.samples > SAMPLES_MAX;
        let open_ms = self.closed_ms() + self.collector.interval_ms();
        let may_close = open_ms <= complete_ms.min(self.held_ms);
        if !is_full && !may_close && now_ms.abs_diff(self.waiting.scanned_ms) < SCAN_MS {
            return self.held_ms;
        }
        let is_over = |since_ms: i64| now_ms.abs_diff(since_ms) >= RETURN_MS as u64;
        let is_due = |own: &Wait| is_over(own.since_ms);
        let waits = (self.waiting.targets.values()).filter(|own| is_full || is_due(own));
        let mut waits = Vec::from_iter(waits.map(|own| (!is_due(own), own.may_feed, own.want.key)));
        waits.sort_unstable();
        for (has_time, _, key) in waits {
            // Leave room, or the next batch would need another scan.
            if !has_time || self.waiting.samples > SAMPLES_MAX - SAMPLES_MAX / 16 {
                self.give_up(key);
            }
        }
        self.waiting.scanned_ms = now_ms;
        self.pack(Vec::new());
        self.waiting.given.retain(|_, (_, at_ms)| !is_over(*at_ms));
        if !self.may_others_keep() {
            self.waiting.ended_ms.clear();
        }
        let undisputed_ms = self.collector.undisputed_ms();
        self.waiting.overdue = match undisputed_ms {
            i64::MAX => Vec::new(),
            _ => self.collector.overdue(),
        };
        let waiting = self.waiting.targets.values().map(|own| own.want.at_ms - 1);
        waiting.fold(undisputed_ms, i64::min)
    }

    /// Makes the parcels of these targets, which have left, and the promised ones.
    fn pack(&mut self, mut wants: Vec<Want>) {
        wants.append(&mut self.waiting.due);
        if wants.is_empty() {
            return;
        }
        let parcels = (self.collector).export_inputs(wants.iter().map(|own| own.key));
        let now_ms = self.collector.process.now_ms;
        let given = |want: Want| Some((want, (parcels.get(&want.key)?.clone(), now_ms)));
        (self.waiting.given).extend(wants.into_iter().filter_map(given));
    }

    /// When any node has last lost inputs.
    pub(super) fn lost_ms(&self) -> i64 {
        let process = &self.collector.process;
        let takeovers = process.takeovers.as_ref();
        let lost_ms = takeovers.map_or(0, |own| own.lost_ms(process.started_ms));
        lost_ms.max(self.waiting.lost_ms)
    }

    /// Whether any node has lost inputs within the lookback plus `more_ms`.
    fn knows_of_loss(&self, more_ms: i64) -> bool {
        self.lost_ms() > self.collector.process.now_ms - LOOKBACK_MS - more_ms
    }

    /// The parcels of targets that have left, as `End::leaving` lists them.
    pub(crate) fn export(&mut self, leaving: &[(u64, Option<u64>)]) -> AHashMap<u64, Parcel> {
        // This node may stop before it can keep a promise, which would lose its own scrapes too.
        for (key, _) in leaving {
            if (self.waiting.targets.get(key)).is_some_and(|own| own.outlook.is_unlikely()) {
                self.give_up(*key);
            }
        }
        let mut parcels = self.collector.export(leaving);
        // The node that has asked for these inputs counts them already.
        for (want, (given, _)) in self.waiting.given.iter().filter(|it| !it.0.is_promised()) {
            if let Some(own) = parcels.get_mut(&want.key)
                && own.source.last_ms == given.source.last_ms
            {
                *own = self.collector.without_inputs((want.key, None));
            }
        }
        let promise = |(key, _): &(u64, _)| Some((*key, self.waiting.targets.get(key)?.promise()?));
        parcels.extend(leaving.iter().filter_map(promise));
        parcels
    }

    /// Whether a promise by or to this node is open, or has been kept too recently for its owner to
    /// have asked.
    pub(crate) fn owes_inputs(&self, now_ms: i64) -> bool {
        let Waiting {
            targets,
            due,
            given,
            ..
        } = &self.waiting;
        let mut kept = given.iter().filter(|(want, _)| want.is_promised());
        !due.is_empty()
            || (targets.values()).any(|own| own.want.is_promised() || own.promise().is_some())
            || kept.any(|(_, (_, at_ms))| now_ms.abs_diff(*at_ms) < NOTICE_MS as u64)
    }

    pub(crate) fn closed_ms(&self) -> i64 {
        self.collector.closed_ms()
    }

    /// Whether a running scrape of this target may have samples for the rule.
    pub(super) fn is_fed_by(&self, key: u64) -> bool {
        let wait = self.waiting.targets.get(&key);
        wait.is_some_and(|own| own.may_feed) || self.collector.is_fed_by(key)
    }

    /// What to ask the other nodes for.
    pub(crate) fn wants(&self) -> impl Iterator<Item = Want> {
        let waiting = self.waiting.targets.values().map(|own| own.want);
        waiting.chain(self.waiting.overdue.iter().copied())
    }

    /// Gives another node what it `wants`, as far as that fits into `room_bytes`.
    pub(crate) fn answer(
        &mut self,
        Asked { wants, closed_ms }: &Asked,
        (jobs_hash, is_found): (u64, &dyn Fn(u64) -> bool),
        room_bytes: &mut usize,
    ) -> Findings {
        let (knows_of_loss, is_replayed) = (self.knows_of_loss(0), self.is_replayed());
        let lost_ms = knows_of_loss.then(|| self.lost_ms());
        let (mut targets, mut leaving) = (BTreeMap::new(), Vec::new());
        for want in wants
            .iter()
            .filter(|own| !self.waiting.given.contains_key(own))
        {
            if !want.is_promised() && self.collector.is_local(want.key) {
                continue;
            }
            let goes_first = |own: &Wait| match want.is_promised() {
                true => own
                    .news
                    .iter()
                    .any(|one| one.promised(want.key) == Some(*want)),
                false => own.want.at_ms < want.at_ms,
            };
            let last_ms = self.collector.last_ms(want.key);
            let has_had = !want.is_promised() && last_ms.is_some();
            if want.reason == Reason::Kept {
                targets.extend(self.fate_of_kept(*want).map(|finding| (*want, finding)));
            } else if self.waiting.targets.get(&want.key).is_some_and(goes_first)
                || !is_replayed
                || has_had && self.is_undecided()
            {
                targets.insert(*want, Finding::Later);
            } else if has_had && self.collector.cede(*want, *closed_ms, lost_ms) {
                leaving.push(*want);
            } else if has_had && self.collector.has_left_within(want.key, NOTICE_MS) {
                // Its handover may be on its way to the asker.
                targets.insert(*want, Finding::Later);
            } else if has_had {
                targets.insert(*want, Finding::Outdated);
            } else if is_found(want.key) {
                targets.insert(*want, Finding::Exists);
            }
        }
        self.pack(leaving);
        for want in wants {
            if let Some((parcel, _)) = self.waiting.given.get(want) {
                targets.insert(*want, fit(parcel, room_bytes));
            }
        }
        Findings {
            targets,
            knows_of_loss,
            jobs_hash,
        }
    }

    /// Whether this node has scraped or ended a target since the one that keeps it.
    fn fate_of_kept(&self, want: Want) -> Option<Finding> {
        if self.collector.last_ms(want.key) > Some(want.at_ms) {
            return Some(Finding::Outdated);
        }
        let ended_ms = *self.waiting.ended_ms.get(&want.key)?;
        let mut parcel = Parcel::default();
        parcel.source.removed = Some((ended_ms, false));
        (ended_ms > want.at_ms).then(|| Finding::Inputs(parcel.into()))
    }

    /// Takes what the nodes have found of the targets that they were `asked` for. `jobs_hash` is
    /// that of this node.
    pub(crate) fn hear(
        &mut self,
        asked: &BTreeSet<Want>,
        (answers, silent): (&[&Findings], &[String]),
        jobs_hash: u64,
    ) {
        let round = self.round(answers, silent, jobs_hash);
        for want in asked {
            let findings = Vec::from_iter(answers.iter().filter_map(|own| own.targets.get(want)));
            if want.reason == Reason::Kept && !findings.is_empty() {
                let removals = findings.iter().map(|one| match one {
                    Finding::Inputs(own) => own.source.removed,
                    _ => None,
                });
                self.collector
                    .stop_keeping(want.key, removals.min().flatten());
            }
            let wait = self.waiting.targets.get_mut(&want.key);
            let Some(wait) = wait.filter(|own| own.want == *want) else {
                continue;
            };
            let parcels = findings.iter().filter_map(|one| match one {
                Finding::Inputs(own) if own.is_sound() && own.source.key == want.key => Some(own),
                _ => None,
            });
            let known_ms = self.collector.last_ms(want.key).unwrap_or(0);
            let parcels = parcels.filter(|own| own.source.last_ms >= known_ms);
            if let Some(parcel) = parcels.max_by_key(|own| own.source.last_ms) {
                let passed_ms = wait.news.first().map_or(0, News::passed_ms);
                let held = self.end_wait(want.key).skip(want.is_promised().into());
                if want.is_promised() {
                    // This node may pass the promise on after the one that made it has stopped.
                    (self.waiting.given).insert(*want, (Parcel::clone(parcel), round.now_ms));
                }
                self.collector
                    .import_asked(Parcel::clone(parcel), *want, passed_ms);
                self.replay(want.key, held);
            } else if wait.outlook.hear(&round, &findings, want.is_promised()) {
                self.give_up(want.key);
            }
        }
    }

    fn round(&self, answers: &[&Findings], silent: &[String], jobs_hash: u64) -> Round {
        let process = &self.collector.process;
        // A node that is back from a crash may have seen all others stop.
        let has_seen_stop =
            |own: &&Takeovers| own.left_ms > process.started_ms && own.was_among_last(own.left_ms);
        let resumed = (process.resumed()).or(process.takeovers.as_deref().filter(has_seen_stop));
        let resumed = resumed.filter(|own| process.now_ms < own.founded_ms + RETURN_MS);
        let has_stopped = |node| {
            process
                .takeovers
                .iter()
                .any(|own| own.stopped.contains(node))
        };
        Round {
            now_ms: process.now_ms,
            has_answers: !answers.is_empty(),
            has_silent: !silent.is_empty(),
            have_silent_stopped: silent.iter().all(has_stopped),
            is_resuming: resumed.is_some(),
            lacks_nodes: resumed.is_some_and(|own| own.lacks_nodes()),
            knows_of_loss: self.knows_of_loss(0),
            peer_knows_of_loss: answers.iter().any(|own| own.knows_of_loss),
            peer_has_other_jobs: answers.iter().any(|own| own.jobs_hash != jobs_hash),
        }
    }
}

/// A parcel as part of an answer that has `room_bytes` left.
fn fit(parcel: &Parcel, room_bytes: &mut usize) -> Finding {
    let size = postcard::ser_flavors::Size::default();
    match postcard::serialize_with_flavor(parcel, size) {
        Ok(bytes) if bytes <= *room_bytes => {
            *room_bytes -= bytes;
            Finding::Inputs(parcel.clone().into())
        }
        Ok(..=PARCEL_BYTES_MAX) => Finding::Later,
        _ => Finding::Outdated,
    }
}
