//! Stores timers in a hierarchical wheel and returns the expired ones in order.
//!
//! Each level has 64 slots. A slot covers 1 ms on the lowest level, and 64 times more on each
//! higher one. A timer is stored on the level of the highest 6-bit group in which its deadline
//! differs from the current time, and moves down as the deadline approaches. Inserting, cancelling
//! and finding the next deadline take a few instructions, however many timers there are. A timer
//! moves at most once per level.
//!
//! Source: G. Varghese, T. Lauck, Hashed and Hierarchical Timing Wheels (SOSP 1987), scheme 7.

use std::cell::Cell;

/// Bits of a deadline that one level covers.
const LEVEL_BITS: u32 = 6;
/// Slots of a level.
const SLOTS: usize = 1 << LEVEL_BITS;
/// The number of levels, enough for any u64 deadline.
const LEVELS: usize = 11;
const _: () = assert!(LEVELS as u32 * LEVEL_BITS >= u64::BITS);
/// The most timers scanned to find the earliest one.
const SCAN_MAX: usize = 1_024;
/// The null index of the linked lists.
const NONE: u32 = u32::MAX;
/// The value of `previous` that marks a node as free.
const FREE: u32 = NONE - 1;

/// A handle to a timer. It becomes invalid when the timer fires or is cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Timer {
    index: u32,
    generation: u32,
}

/// A timer that fired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// The id passed to [`Wheel::set`].
    pub id: u32,
    /// The deadline passed to [`Wheel::set`].
    pub deadline_ms: u64,
    /// The expired handle, for comparison with a stored one.
    pub timer: Timer,
}

/// A timer in its slot's linked list, or an unused node in the free list.
#[derive(Debug, Clone, Copy)]
struct Node {
    deadline_ms: u64,
    id: u32,
    /// Incremented when the timer fires or is cancelled, which invalidates its handle.
    generation: u32,
    /// The neighbours in the slot's list. In a free node, `next` links the free list.
    next: u32,
    previous: u32,
}

// The size matters, because each target has a timer.
const _: () = assert!(size_of::<Node>() == 24);

/// First and last timer of a slot.
#[derive(Debug, Clone, Copy)]
struct List {
    first: u32,
    last: u32,
}

const EMPTY: List = List {
    first: NONE,
    last: NONE,
};

/// The timers of a shard. Times are milliseconds of a monotonic clock.
#[derive(Debug)]
pub struct Wheel {
    now_ms: u64,
    nodes: Vec<Node>,
    free: u32,
    len: usize,
    lists: Box<[List]>,
    /// Per level, a bit for each slot that holds a timer.
    occupied: [u64; LEVELS],
    /// The cached result of [`Wheel::next_deadline`]. It is kept when timers with later deadlines
    /// change, because every scrape sets and cancels timers, and computing it again may walk a long
    /// list.
    cached_deadline_ms: Cell<Option<u64>>,
}

impl Wheel {
    /// A wheel without timers, at `now_ms`.
    pub fn new(now_ms: u64) -> Wheel {
        Wheel {
            now_ms,
            nodes: Vec::new(),
            free: NONE,
            len: 0,
            lists: vec![EMPTY; LEVELS * SLOTS].into(),
            occupied: [0; LEVELS],
            cached_deadline_ms: Cell::new(None),
        }
    }

    /// Number of timers set.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no timer is set.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Sets a timer for `id`; one id may have several. A deadline that has passed fires at the next
    /// [`Wheel::advance`].
    ///
    /// # Panics
    /// BUG: 2^32 - 2 timers are set.
    pub fn set(&mut self, id: u32, deadline_ms: u64) -> Timer {
        let index = match self.free {
            NONE => {
                let index = self.nodes.len() as u32;
                assert!(index < FREE, "BUG: too many timers");
                self.nodes.push(Node {
                    deadline_ms,
                    id,
                    generation: 0,
                    next: NONE,
                    previous: NONE,
                });
                index
            }
            index => {
                let node = &mut self.nodes[index as usize];
                self.free = node.next;
                node.deadline_ms = deadline_ms;
                node.id = id;
                index
            }
        };
        self.len += 1;
        self.link(index);
        Timer {
            index,
            generation: self.nodes[index as usize].generation,
        }
    }

    /// Cancels a timer. Returns false if it has already fired or been cancelled.
    pub fn cancel(&mut self, timer: Timer) -> bool {
        let Some(node) = self.nodes.get(timer.index as usize) else {
            return false;
        };
        if node.generation != timer.generation || node.previous == FREE {
            return false;
        }
        self.unlink(timer.index);
        self.release(timer.index);
        true
    }

    /// Advances to `now_ms` and appends the expired timers to `due`, ordered by deadline and then
    /// by creation. A timer set in the past sorts by the time at which it was set. Time never moves
    /// back.
    pub fn advance(&mut self, now_ms: u64, due: &mut Vec<Due>) {
        let now_ms = now_ms.max(self.now_ms);
        self.invalidate_cached_deadline(now_ms);
        while let Some((level, slot, start_ms)) = self.next_slot() {
            if start_ms > now_ms {
                break;
            }
            self.now_ms = start_ms;
            let list = level * SLOTS + slot;
            let mut index = std::mem::replace(&mut self.lists[list], EMPTY).first;
            self.occupied[level] &= !(1 << slot);
            while index != NONE {
                let node = self.nodes[index as usize];
                if level == 0 {
                    due.push(Due {
                        id: node.id,
                        deadline_ms: node.deadline_ms,
                        timer: Timer {
                            index,
                            generation: node.generation,
                        },
                    });
                    self.release(index);
                } else {
                    self.link(index);
                }
                index = node.next;
            }
        }
        self.now_ms = now_ms;
    }

    /// When to call [`Wheel::advance`] next, or `None` without timers. This is the earliest
    /// deadline, or an earlier time if finding it would take too long.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.cached_deadline_ms.get().is_none() {
            self.cached_deadline_ms.set(self.find_deadline());
        }
        self.cached_deadline_ms.get()
    }

    fn find_deadline(&self) -> Option<u64> {
        let (level, slot, start_ms) = self.next_slot()?;
        if level == 0 {
            return Some(start_ms);
        }
        // Scan the slot's list for the exact deadline. For a short list that is cheaper than waking
        // up at the start of the slot just to move its timers down a level.
        let mut earliest_ms = u64::MAX;
        let mut index = self.lists[level * SLOTS + slot].first;
        for _ in 0..SCAN_MAX {
            let Some(node) = self.nodes.get(index as usize) else {
                return Some(earliest_ms);
            };
            earliest_ms = earliest_ms.min(node.deadline_ms);
            index = node.next;
        }
        Some(start_ms)
    }

    /// Drops the cached deadline unless it is later than `time_ms`.
    fn invalidate_cached_deadline(&mut self, time_ms: u64) {
        let found_ms = self.cached_deadline_ms.get_mut();
        found_ms.take_if(|found_ms| *found_ms <= time_ms);
    }

    /// The first occupied slot: level, slot and the time when it begins.
    fn next_slot(&self) -> Option<(usize, usize, u64)> {
        // Timers of a lower level are due before all timers of higher levels.
        let level = self.occupied.iter().position(|bits| *bits != 0)?;
        // Slots before the current one are empty, so the lowest bit is the next slot.
        let slot = self.occupied[level].trailing_zeros() as usize;
        let shift = level as u32 * LEVEL_BITS;
        let above = (self.now_ms >> shift) & !(SLOTS as u64 - 1);
        Some((level, slot, (above | slot as u64) << shift))
    }

    /// The list of a timer with this deadline, as `level * SLOTS + slot`. That changes only when
    /// the time reaches the slot, and `advance` then moves the timer.
    fn list_of(&self, deadline_ms: u64) -> usize {
        let deadline_ms = deadline_ms.max(self.now_ms);
        let differing = (deadline_ms ^ self.now_ms) | 1;
        let level = (u64::BITS - 1 - differing.leading_zeros()) / LEVEL_BITS;
        level as usize * SLOTS + (deadline_ms >> (level * LEVEL_BITS)) as usize % SLOTS
    }

    /// Puts a node in the list where its deadline belongs now.
    fn link(&mut self, index: u32) {
        let deadline_ms = self.nodes[index as usize].deadline_ms.max(self.now_ms);
        let found_ms = self.cached_deadline_ms.get_mut();
        *found_ms = found_ms.map(|found_ms| found_ms.min(deadline_ms));
        let list = self.list_of(deadline_ms);
        self.occupied[list / SLOTS] |= 1 << (list % SLOTS);
        let last = std::mem::replace(&mut self.lists[list].last, index);
        match last {
            NONE => self.lists[list].first = index,
            last => self.nodes[last as usize].next = index,
        }
        let node = &mut self.nodes[index as usize];
        node.previous = last;
        node.next = NONE;
    }

    fn unlink(&mut self, index: u32) {
        let node = self.nodes[index as usize];
        self.invalidate_cached_deadline(node.deadline_ms);
        let list = self.list_of(node.deadline_ms);
        debug_assert!(
            node.previous != NONE || self.lists[list].first == index,
            "BUG: a timer is in another list"
        );
        match node.previous {
            NONE => self.lists[list].first = node.next,
            previous => self.nodes[previous as usize].next = node.next,
        }
        match node.next {
            NONE => self.lists[list].last = node.previous,
            next => self.nodes[next as usize].previous = node.previous,
        }
        if self.lists[list].first == NONE {
            self.occupied[list / SLOTS] &= !(1 << (list % SLOTS));
            self.cached_deadline_ms.set(None);
        }
    }

    fn release(&mut self, index: u32) {
        let node = &mut self.nodes[index as usize];
        node.generation = node.generation.wrapping_add(1);
        node.previous = FREE;
        node.next = self.free;
        self.free = index;
        self.len -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// A simple reference implementation to compare the wheel with.
    #[derive(Default)]
    struct Model {
        now_ms: u64,
        /// Each timer's id and deadline, keyed by firing time and then by creation order.
        pending: BTreeMap<(u64, usize), (u32, u64)>,
        /// The key of every timer ever set.
        keys: Vec<(u64, usize)>,
    }

    impl Model {
        fn set(&mut self, id: u32, deadline_ms: u64) {
            let key = (deadline_ms.max(self.now_ms), self.keys.len());
            self.keys.push(key);
            self.pending.insert(key, (id, deadline_ms));
        }

        fn cancel(&mut self, order: usize) -> bool {
            self.pending.remove(&self.keys[order]).is_some()
        }

        fn advance(&mut self, now_ms: u64) -> Vec<(u32, u64)> {
            self.now_ms = self.now_ms.max(now_ms);
            let later = self.pending.split_off(&(self.now_ms, usize::MAX));
            let due = std::mem::replace(&mut self.pending, later);
            due.into_values().collect()
        }

        fn earliest(&self) -> Option<u64> {
            self.pending.keys().next().map(|key| key.0)
        }
    }

    #[derive(Debug, Clone)]
    enum Op {
        Set { ahead_ms: i64 },
        Cancel { nth: usize },
        Advance { by_ms: i64 },
        AdvanceToNext,
        SetFar { deadline_ms: u64 },
    }

    fn op() -> impl Strategy<Value = Op> {
        let ahead = prop_oneof![
            -50_i64..200,
            0_i64..5_000,
            0_i64..70_000,
            0_i64..20_000_000,
            (0_u32..40).prop_map(|bits| 1_i64 << bits),
        ];
        prop_oneof![
            6 => ahead.clone().prop_map(|ahead_ms| Op::Set { ahead_ms }),
            2 => any::<usize>().prop_map(|nth| Op::Cancel { nth }),
            2 => prop_oneof![-100_i64..300, ahead].prop_map(|by_ms| Op::Advance { by_ms }),
            2 => Just(Op::AdvanceToNext),
            1 => any::<u64>().prop_map(|deadline_ms| Op::SetFar { deadline_ms }),
        ]
    }

    proptest! {
        #[test]
        fn fires_like_a_sorted_map(
            start_ms in prop_oneof![0_u64..100, any::<u64>()],
            ops in prop::collection::vec(op(), 1..400),
        ) {
            let mut wheel = Wheel::new(start_ms);
            let mut model = Model { now_ms: start_ms, ..Model::default() };
            let mut timers = Vec::new();
            for op in ops {
                let mut advance_to = None;
                match op {
                    Op::Set { ahead_ms } => {
                        let deadline_ms = model.now_ms.saturating_add_signed(ahead_ms);
                        let id = timers.len() as u32 % 7;
                        timers.push(wheel.set(id, deadline_ms));
                        model.set(id, deadline_ms);
                    }
                    Op::SetFar { deadline_ms } => {
                        timers.push(wheel.set(99, deadline_ms));
                        model.set(99, deadline_ms);
                    }
                    Op::Cancel { nth } if !timers.is_empty() => {
                        let order = nth % timers.len();
                        prop_assert_eq!(wheel.cancel(timers[order]), model.cancel(order));
                    }
                    Op::Cancel { .. } => {}
                    Op::Advance { by_ms } => {
                        advance_to = Some(model.now_ms.saturating_add_signed(by_ms));
                    }
                    Op::AdvanceToNext => advance_to = wheel.next_deadline(),
                }
                if let Some(now_ms) = advance_to {
                    let mut due = Vec::new();
                    wheel.advance(now_ms, &mut due);
                    let due: Vec<_> = due.iter().map(|due| (due.id, due.deadline_ms)).collect();
                    prop_assert_eq!(due, model.advance(now_ms));
                }
                prop_assert_eq!(wheel.len(), model.pending.len());
                match (wheel.next_deadline(), model.earliest()) {
                    (None, None) => {}
                    (Some(next), Some(earliest)) => {
                        prop_assert!(next <= earliest);
                        prop_assert!(next >= model.now_ms);
                        // If the earliest deadline is on the wheel's lowest level, `next_deadline`
                        // must return it exactly.
                        if earliest >> LEVEL_BITS == model.now_ms >> LEVEL_BITS {
                            prop_assert_eq!(next, earliest);
                        }
                    }
                    (next, earliest) => prop_assert!(false, "{:?} {:?}", next, earliest),
                }
            }
            // Advancing to each `next_deadline` in turn terminates and fires every timer.
            let mut steps = 0;
            while let Some(next) = wheel.next_deadline() {
                let mut due = Vec::new();
                wheel.advance(next, &mut due);
                let due: Vec<_> = due.iter().map(|due| (due.id, due.deadline_ms)).collect();
                prop_assert_eq!(due, model.advance(next));
                steps += 1;
                prop_assert!(steps <= LEVELS * timers.len());
            }
            prop_assert!(model.pending.is_empty());
        }
    }

    #[test]
    fn an_expired_handle_does_not_cancel_a_new_timer() {
        let mut wheel = Wheel::new(0);
        let first = wheel.set(1, 5);
        let mut due = Vec::new();
        wheel.advance(10, &mut due);
        assert_eq!(due[0].timer, first);
        let second = wheel.set(2, 15);
        assert!(!wheel.cancel(first));
        assert_eq!(wheel.len(), 1);
        assert!(wheel.cancel(second));
        assert!(!wheel.cancel(second));
        assert!(wheel.is_empty());
    }

    #[test]
    fn the_next_deadline_follows_changes_beside_a_list_too_long_to_scan() {
        let mut wheel = Wheel::new(0);
        let many: Vec<_> = (0..=SCAN_MAX).map(|_| wheel.set(0, 5_000)).collect();
        assert_eq!(
            wheel.next_deadline(),
            Some(4_096),
            "the start of their slot"
        );
        let early = wheel.set(1, 100);
        assert_eq!(wheel.next_deadline(), Some(100));
        wheel.cancel(early);
        assert_eq!(wheel.next_deadline(), Some(4_096));
        for timer in many {
            wheel.cancel(timer);
        }
        assert_eq!(wheel.next_deadline(), None);
    }

    #[test]
    fn many_ids() {
        let mut wheel = Wheel::new(1_000);
        let interval_ms = 60_000;
        let deadline =
            |id: u32, round: u64| 1_000 + u64::from(id) * 37 % interval_ms + round * interval_ms;
        for id in 0..200_000 {
            wheel.set(id, deadline(id, 0));
        }
        let mut fired = vec![0_u64; 200_000];
        let mut due = Vec::new();
        let mut now_ms = 1_000;
        while now_ms < 1_000 + 3 * interval_ms {
            now_ms += 2;
            wheel.advance(now_ms, &mut due);
            for due in due.drain(..) {
                assert_eq!(due.deadline_ms, deadline(due.id, fired[due.id as usize]));
                assert!((0..=2).contains(&(now_ms - due.deadline_ms)));
                fired[due.id as usize] += 1;
                wheel.set(due.id, deadline(due.id, fired[due.id as usize]));
            }
        }
        assert!(fired.iter().all(|count| (3..=4).contains(count)));
        assert_eq!(wheel.len(), 200_000);
    }
}
