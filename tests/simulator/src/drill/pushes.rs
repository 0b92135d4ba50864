//! Gives each node a sender that stays with it, and repeats every request until it sees a 204.

use super::node::Phase;
use super::receiver::{Sample, SeriesId};
use super::targets::{SERIES_NAMES, tenant_of};
use super::{Drill, Ms, SECOND, START_MS};
use crate::network::NodeId;
use ringscrape_custody::Custody;
use ringscrape_push::{Push, Refusal};
use ringscrape_wire::protobuf;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// A node's sender has these instances, plus the node's number. They are of one tenant.
const INSTANCES: [usize; 3] = [300, 360, 420];
const INTERVAL_MS: Ms = 2 * SECOND;
/// A request has at most this many samples of each series.
const SAMPLES_MAX: Ms = 4;
const TIMEOUT_MS: Ms = 5 * SECOND;
const RETRY_MS: Ms = SECOND / 2;
const RESPONSES_LOST: f64 = 0.15;

/// Where a shard puts its response.
pub(super) type PushOutcome = Rc<RefCell<Option<Result<(), Refusal>>>>;

/// One attempt at a request.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) node: NodeId,
    pub(super) sent_ms: Ms,
    pub(super) times_ms: Range<Ms>,
    responses: Vec<PushOutcome>,
    /// Whether a disk that had it was lost or thrown away.
    pub(super) is_destroyed: bool,
}

impl Attempt {
    /// Whether the node has said 204, even if the sender has not heard that.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.responses
            .iter()
            .all(|response| *response.borrow() == Some(Ok(())))
    }

    pub(super) fn samples(&self) -> impl Iterator<Item = Sample> {
        let times_ms = self.times_ms.clone().step_by(INTERVAL_MS as usize);
        times_ms.flat_map(|at_ms| {
            INSTANCES.map(|instance| {
                let instance = instance + self.node;
                (
                    SeriesId {
                        instance,
                        ..SeriesId::default()
                    },
                    at_ms,
                    (at_ms as f64).to_bits(),
                )
            })
        })
    }

    fn push(&self) -> Push {
        let series = self.samples().map(|(series, at_ms, bits)| {
            let instance = series.instance.to_string();
            let labels = [
                ("__name__", SERIES_NAMES[0]),
                ("instance", &instance),
                ("job", "pushed"),
            ];
            protobuf::series(&labels, &[(bits, at_ms)])
        });
        let body = snap::raw::Encoder::new().compress_vec(&Vec::from_iter(series).concat());
        Push {
            body: body.expect("a request is too large"),
            tenant: tenant_of(INSTANCES[0] + self.node).to_owned(),
            ..Push::default()
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Pusher {
    /// The samples of its present request. The range is empty between two requests.
    pub(super) times_ms: Range<Ms>,
    in_flight: Option<usize>,
    due_ms: Ms,
}

impl Pusher {
    pub(super) const NEW: Self = Self {
        times_ms: START_MS..START_MS,
        in_flight: None,
        due_ms: 0,
    };
}

impl Drill {
    pub(super) fn push(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[id];
        let is_running = node.is_up() && node.phase == Phase::Running;
        if is_running && node.relay.is_none() && node.is_ready(now_ms) {
            node.relay = Some(Box::default());
            self.on_custody(id, Custody::wait_for_moved_wals);
        }
        let pusher = &mut self.pushers[id];
        let node = &mut self.nodes[id];
        let is_over = |at: &mut usize| {
            self.books.pushes[*at]
                .responses
                .iter()
                .all(|response| response.borrow().is_some())
        };
        if let Some(attempt) = pusher.in_flight.take_if(is_over) {
            pusher.due_ms = now_ms + RETRY_MS;
            if self.books.pushes[attempt].is_acknowledged() && !self.random.chance(RESPONSES_LOST) {
                pusher.times_ms.start = pusher.times_ms.end;
                pusher.due_ms = now_ms;
            }
        }
        if pusher.times_ms.is_empty() {
            let count = (now_ms - pusher.times_ms.start) / INTERVAL_MS;
            pusher.times_ms.end += INTERVAL_MS * count.min(SAMPLES_MAX);
        }
        let is_due = is_running && now_ms >= pusher.due_ms && !pusher.times_ms.is_empty();
        let (true, Some(relay), Some(wal)) = (is_due, &mut node.relay, node.wals.get_mut(&None))
        else {
            return;
        };
        let mut attempt = Attempt {
            node: id,
            sent_ms: now_ms,
            times_ms: pusher.times_ms.clone(),
            responses: Vec::new(),
            is_destroyed: false,
        };
        attempt.responses = wal.push(&attempt.push(), relay, &node.endpoints, now_ms);
        let number = self.books.pushes.len();
        self.books.pushes.push(attempt);
        node.volume
            .folders
            .get_mut(&None)
            .into_iter()
            .for_each(|folder| folder.pushes.push(number));
        pusher.in_flight = Some(number);
        pusher.due_ms = now_ms + TIMEOUT_MS;
    }
}
