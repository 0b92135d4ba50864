//! The SWIM failure detector, which reports members as up or down.
//!
//! The foca crate implements the protocol. This wrapper adds timers but no clock or socket: it
//! collects outgoing messages and up/down reports for the caller to take.
//!
//! A node that did not run for a while (a paused process, a starved core) would suspect all other
//! members. Timers are therefore postponed by the length of a pause: see [`Membership::tick`].
//!
//! Source: Das, Gupta, Motivala, SWIM, 2002.

mod identity;
mod timers;

pub use identity::Identity;

use crate::packet::PAYLOAD_BYTES_MAX;
use core::num::{NonZeroU8, NonZeroUsize};
use core::time::Duration;
use foca::{Foca, NoCustomBroadcast, Notification, PeriodicParams, PostcardCodec, Timer};
use rand::rngs::StdRng;
use timers::Timers;

/// The timing of the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Detection {
    /// The time between two probes.
    pub probe_period_ms: u64,
    /// The timeout of a direct probe, after which other members probe indirectly.
    pub probe_rtt_ms: u64,
    /// How long a suspected member has to refute the suspicion.
    pub suspicion_ms: u64,
}

impl Detection {
    /// The defaults, scaled so that a member is found dead within about `detection_ms`.
    pub fn within_ms(detection_ms: u64) -> Self {
        let detection_ms = detection_ms.clamp(200, 600_000);
        Self {
            probe_period_ms: detection_ms / 4,
            probe_rtt_ms: detection_ms / 10,
            suspicion_ms: detection_ms / 2,
        }
    }
}

/// A change in a member's liveness, as reported by the failure detector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// A member is alive.
    Up(Identity),
    /// A member is dead, or has left.
    Down(Identity),
}

/// A message for a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The member to send it to.
    pub to: Identity,
    /// The encoded SWIM message, at most [`PAYLOAD_BYTES_MAX`] bytes.
    pub payload: Vec<u8>,
}

/// The membership protocol of one node.
pub struct Membership {
    foca: Foca<Identity, PostcardCodec, StdRng, NoCustomBroadcast>,
    timers: Timers,
    /// A tick that is later than this means that the process was paused.
    late_ms_max: u64,
    messages: Vec<Message>,
    findings: Vec<Finding>,
    errors: u64,
}

impl core::fmt::Debug for Membership {
    fn fmt(&self, formatter: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        formatter
            .debug_struct("Membership")
            .field("identity", self.foca.identity())
            .field("alive", &self.foca.num_members())
            .finish_non_exhaustive()
    }
}

impl Membership {
    /// Creates a failure detector that knows no other members yet.
    pub fn new(identity: Identity, detection: Detection, rng: StdRng) -> Self {
        Self {
            foca: Foca::new(identity, config(detection), rng, PostcardCodec),
            timers: Timers::default(),
            late_ms_max: detection.probe_rtt_ms,
            messages: Vec::new(),
            findings: Vec::new(),
            errors: 0,
        }
    }

    /// This node's identity in the protocol.
    pub fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// The members believed to be alive, excluding this node.
    pub fn alive(&self) -> impl Iterator<Item = &Identity> {
        self.foca.iter_members().map(foca::Member::id)
    }

    /// The number of live members other than this node.
    pub fn alive_count(&self) -> usize {
        self.foca.num_members()
    }

    /// The number of messages that could not be processed or encoded, and were treated as lost.
    pub fn errors(&self) -> u64 {
        self.errors
    }

    /// Takes the messages to send.
    pub fn take_messages(&mut self) -> Vec<Message> {
        core::mem::take(&mut self.messages)
    }

    /// Takes the reports of members that are up or down, in order.
    pub fn take_findings(&mut self) -> Vec<Finding> {
        core::mem::take(&mut self.findings)
    }

    /// The deadline for the next [`Membership::tick`], in monotonic ms; `None` if no timer is set.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.timers.next_due_ms()
    }

    /// Processes a message from another member.
    pub fn receive(&mut self, payload: &[u8], now_ms: u64) {
        self.run(now_ms, |foca, collected| {
            foca.handle_data(payload, collected)
        });
    }

    /// Fires the due timers. After a pause it postpones them instead, so that replies waiting in
    /// the socket are read first.
    pub fn tick(&mut self, now_ms: u64) {
        self.postpone_after_pause(now_ms);
        while let Some(timer) = self.timers.take_due(now_ms) {
            let suspect = match &timer {
                Timer::ChangeSuspectToDown { member_id, .. } => Some(member_id.clone()),
                _ => None,
            };
            let messages = self.messages.len();
            self.run(now_ms, |foca, collected| {
                foca.handle_timer(timer, collected)
            });
            // foca 2.0.0 tells a suspected member that it is down when the suspicion timer fires,
            // even if the member has refuted the suspicion in time. Drop that message if the member
            // is alive.
            if suspect.is_some_and(|suspect| self.alive().any(|alive| *alive == suspect)) {
                self.messages.truncate(messages);
            }
        }
    }

    /// Introduces this node to `to`, and asks for the members that `to` knows.
    pub fn announce(&mut self, to: Identity, now_ms: u64) {
        if to.address != self.identity().address {
            self.run(now_ms, |foca, collected| foca.announce(to, collected));
        }
    }

    /// Switches to a new incarnation.
    pub fn begin_life(&mut self, incarnation: u64, now_ms: u64) {
        if self.identity().incarnation != incarnation {
            let identity = Identity {
                incarnation,
                renewal: 0,
                ..self.identity().clone()
            };
            self.run(now_ms, |foca, collected| {
                foca.change_identity(identity, collected)
            });
        }
    }

    /// Tells some members that this node is leaving.
    pub fn leave(&mut self, now_ms: u64) {
        self.run(now_ms, |foca, collected| foca.leave_cluster(collected));
    }

    fn postpone_after_pause(&mut self, now_ms: u64) {
        let due_ms = self.timers.next_due_ms().unwrap_or(now_ms);
        let late_ms = now_ms.saturating_sub(due_ms);
        if late_ms > self.late_ms_max {
            let responses_ms = self.late_ms_max;
            self.timers.postpone(late_ms.saturating_add(responses_ms));
        }
    }

    fn run(
        &mut self,
        now_ms: u64,
        action: impl FnOnce(
            &mut Foca<Identity, PostcardCodec, StdRng, NoCustomBroadcast>,
            &mut FocaOutput<'_>,
        ) -> Result<(), foca::Error>,
    ) {
        self.postpone_after_pause(now_ms);
        let mut renamed = Vec::new();
        let mut collected = FocaOutput {
            renamed: &mut renamed,
            now_ms,
            timers: &mut self.timers,
            messages: &mut self.messages,
            findings: &mut self.findings,
        };
        // An error means that a message was invalid or could not be encoded. Either way the
        // protocol continues as if the message had been lost.
        if action(&mut self.foca, &mut collected).is_err() {
            self.errors += 1;
        }
        // foca does not report a member as up when its new incarnation replaces a live one, so add
        // that report here.
        for identity in renamed {
            if self.alive().any(|alive| *alive == identity) {
                self.findings.push(Finding::Up(identity));
            }
        }
    }
}

/// Collects foca's messages, timers and notifications.
struct FocaOutput<'a> {
    now_ms: u64,
    renamed: &'a mut Vec<Identity>,
    timers: &'a mut Timers,
    messages: &'a mut Vec<Message>,
    findings: &'a mut Vec<Finding>,
}

impl foca::Runtime<Identity> for FocaOutput<'_> {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(identity) => self.findings.push(Finding::Up(identity.clone())),
            Notification::MemberDown(identity) => {
                self.findings.push(Finding::Down(identity.clone()));
            }
            Notification::Rename(before, after) => {
                // A different node has taken the address, so the previous one is gone.
                if before.name != after.name {
                    self.findings.push(Finding::Down(before.clone()));
                }
                self.renamed.push(after.clone());
            }
            Notification::Active
            | Notification::Idle
            | Notification::Defunct
            | Notification::Rejoin(_) => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        let payload = data.to_vec();
        self.messages.push(Message { to, payload });
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        let due_ms = self.now_ms.saturating_add(after_ms);
        self.timers.add(event, due_ms);
    }
}

/// The number of indirect probes, and the gossip fan-out.
const FANOUT: NonZeroUsize = NonZeroUsize::new(3).expect("3 is not 0");
/// How many times each member passes on a membership update: enough for 1,000 members with some
/// packet loss.
const TRANSMISSIONS: NonZeroU8 = NonZeroU8::new(10).expect("10 is not 0");
const PACKET_BYTES_MAX: NonZeroUsize = NonZeroUsize::new(PAYLOAD_BYTES_MAX).expect("not 0");
/// How long a dead identity is remembered: longer than any gossip about it circulates.
const REMEMBER_DOWN: Duration = Duration::from_secs(3_600);

fn config(detection: Detection) -> foca::Config {
    let every = |ms: u64, num_members| {
        let frequency = Duration::from_millis(ms.max(1));
        Some(PeriodicParams {
            frequency,
            num_members,
        })
    };
    foca::Config {
        probe_period: Duration::from_millis(detection.probe_period_ms.max(2)),
        probe_rtt: Duration::from_millis(detection.probe_rtt_ms.max(1)),
        num_indirect_probes: FANOUT,
        max_transmissions: TRANSMISSIONS,
        suspect_to_down_after: Duration::from_millis(detection.suspicion_ms.max(1)),
        remove_down_after: Some(REMEMBER_DOWN),
        max_packet_size: PACKET_BYTES_MAX,
        notify_down_members: true,
        periodic_announce: every(30_000, NonZeroUsize::MIN),
        periodic_announce_to_down_members: None,
        periodic_gossip: every(detection.probe_rtt_ms, FANOUT),
    }
}

#[cfg(test)]
mod tests;
