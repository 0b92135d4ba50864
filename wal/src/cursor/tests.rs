//! Tests how cursors move, and how their file survives torn and failed writes.

use super::*;
use crate::format::CURSOR_SLOT_BYTES;

fn at(segment: u64, offset: u32) -> Position {
    Position { segment, offset }
}

/// Returns a cursor file after several saves, the last saved state and the state before that.
fn file() -> (Vec<u8>, CursorSet, CursorSet) {
    let mut set = CursorSet::default();
    let mut bytes = vec![0; 2 * CURSOR_SLOT_BYTES];
    set.add("b", at(1, 0));
    let mut before = set.clone();
    for step in 1..5 {
        before = set.clone();
        set.add("a", at(2, 128));
        set.advance("b", at(step, 16), at(step + 1, 32));
        if step == 4 {
            set.remove("a", 77);
        }
        let slot = set.encode().unwrap();
        bytes[slot.offset as usize..][..slot.bytes.len()].copy_from_slice(&slot.bytes);
        set.saved(&slot);
    }
    (bytes, set, before)
}

#[test]
fn an_endpoint_that_had_everything_holds_nothing_back() {
    let mut set = CursorSet::default();
    set.configure(["a", "b"], at(1, 0), 0);
    set.advance("b", at(9, 0), at(9, 0));
    set.configure(["b"], at(1, 0), 5);
    assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
    set.let_go("a");
    assert_eq!(set.low_water(at(9, 9)), Some(at(9, 0)));
    // Rename the endpoint again while it is being backfilled with older records. All of its
    // previous names are remembered.
    set.configure(["a", "b"], at(1, 0), 6);
    assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
    set.configure(["b"], at(1, 0), 7);
    assert_eq!(set.low_water(at(9, 9)), Some(at(1, 0)));
}

fn cursors(set: &CursorSet) -> Vec<Cursor> {
    set.iter().cloned().collect()
}

#[test]
fn an_endpoint_with_another_name_goes_on_where_it_stood() {
    let mut set = CursorSet::default();
    set.configure(["z"], at(1, 0), 0);
    set.advance("z", at(3, 16), at(4, 0));
    set.remove("z", 5);
    assert!(!set.rename("y", "a"));
    assert!(set.rename("z", "a"));
    set.configure(["a"], at(1, 0), 6);
    let cursor = set.get("a").unwrap();
    assert_eq!(
        (cursor.low_water, cursor.highest_sent),
        (at(3, 16), at(4, 0))
    );
    assert_eq!(cursor.removed_at_ms, None);
    assert_eq!(set.iter().count(), 1);
    set.add("b", at(9, 0));
    assert!(!set.rename("a", "b"), "it has a cursor of its own");
    // The cursor file holds two saves: the fourth is now in its first slot, and the third in
    // its second slot.
    set.begin_backfill("a", at(8, 0));
    assert!(set.rename("a", "c"));
    assert_eq!(set.former("c"), ["a".into(), "z".into()]);
    assert_eq!(set.former("a"), []);
    assert_eq!(set.backfill_until("a"), None);
    assert_eq!(set.backfill_until("c"), Some(at(8, 0)));
    set.configure(["c"], at(1, 0), 7);
    let names: Vec<&str> = set.iter().map(|cursor| &*cursor.endpoint).collect();
    assert_eq!(names, ["b", "c"]);
    assert_eq!(set.low_water(at(9, 9)), Some(at(3, 16)));
    set.remove("c", 10);
    assert_eq!(set.expire(30, 20), ["b".into(), "c".into()]);
    assert_eq!(set.former("c"), []);
}

#[test]
fn a_backfill_is_kept_until_it_ends_and_holds_nothing_back() {
    let mut set = CursorSet::default();
    set.configure(["a"], at(1, 0), 0);
    set.begin_backfill("a", at(5, 0));
    set.advance("a", at(7, 0), at(7, 0));
    assert_eq!(set.low_water(at(9, 0)), Some(at(7, 0)));
    let slot = set.encode().unwrap();
    let mut bytes = vec![0; 2 * CURSOR_SLOT_BYTES];
    bytes[slot.offset as usize..][..slot.bytes.len()].copy_from_slice(&slot.bytes);
    let mut read = decode(&bytes).cursors;
    assert_eq!(read.backfill_until("a"), Some(at(5, 0)));
    assert_eq!(read.iter().count(), 1);
    read.configure(["a", "b"], at(1, 0), 0);
    assert_eq!(read.backfill_until("b"), None);
    assert_eq!(read.backfill_until("a"), Some(at(5, 0)));
    assert!(!read.dirty() || read.get("b").is_some());
    read.end_backfill("a");
    assert_eq!(read.backfill_until("a"), None);
    read.begin_backfill("b", at(8, 0));
    read.remove("b", 10);
    assert_eq!(read.expire(20, 5), ["b".into()]);
    assert_eq!(read.backfill_until("b"), None, "it goes with its cursor");
}

#[test]
fn the_newest_slot_is_read() {
    let (bytes, last, _) = file();
    let read = decode(&bytes);
    assert_eq!(cursors(&read.cursors), cursors(&last));
    assert_eq!(read.cursors.generation, 4);
    assert_eq!(read.slots_damaged, 0);
    assert!(!read.cursors.dirty());
}

#[test]
fn damage_to_one_slot_leaves_the_other() {
    let (bytes, mut last, before) = file();
    let used = last.encode().unwrap().bytes.len();
    // The cursor file holds two saves: the fourth is in its first slot, and the third in its
    // second slot.
    for at in 0..used {
        let mut newest = bytes.clone();
        newest[at] ^= 0x10;
        let read = decode(&newest);
        assert_eq!(cursors(&read.cursors), cursors(&before), "byte {at}");
        assert_eq!(read.slots_damaged, 1);
        let mut older = bytes.clone();
        older[CURSOR_SLOT_BYTES + at] ^= 0x10;
        assert_eq!(
            cursors(&decode(&older).cursors),
            cursors(&last),
            "byte {at}"
        );
    }
    let mut both = bytes;
    both[20] ^= 1;
    both[CURSOR_SLOT_BYTES + 20] ^= 1;
    assert_eq!(decode(&both).slots_damaged, 2);
    assert_eq!(decode(&both).cursors.iter().count(), 0);
}

#[test]
fn a_torn_slot_and_any_length_never_panic() {
    let (bytes, _, before) = file();
    for len in 0..300 {
        let mut torn = bytes.clone();
        torn[len..CURSOR_SLOT_BYTES].fill(0);
        let read = decode(&torn);
        assert!(read.slots_damaged <= 1);
        if read.slots_damaged == 1 {
            assert_eq!(cursors(&read.cursors), cursors(&before));
        }
        let _ = decode(&bytes[..len]);
    }
}

#[test]
fn a_failed_save_does_not_touch_the_good_slot() {
    let (_, mut set, _) = file();
    set.advance("b", at(9, 0), at(9, 0));
    let first = set.encode().unwrap();
    let second = set.encode().unwrap();
    assert_eq!(first.offset, second.offset);
    assert!(set.dirty());
    set.advance("b", at(10, 0), at(10, 0));
    set.saved(&first);
    assert!(set.dirty(), "changed after it was encoded");
    assert_ne!(set.encode().unwrap().offset, first.offset);
}

#[test]
fn unsynced_writes_do_not_touch_the_synced_slot() {
    let (_, mut set, _) = file();
    let synced = set.encode().unwrap();
    set.saved(&synced);
    for segment in 9..12 {
        set.advance("b", at(segment, 0), at(segment, 0));
        assert!(set.is_unwritten() && set.has_only_advanced());
        let slot = set.encode().unwrap();
        assert_ne!(slot.offset, synced.offset);
        set.written(&slot);
        assert!(set.dirty() && !set.is_unwritten());
    }
    set.add("new", at(9, 0));
    assert!(!set.has_only_advanced());
}

#[test]
fn marks_only_rise_and_removed_cursors_expire() {
    let mut set = CursorSet::default();
    set.add("a", at(3, 10));
    set.advance("a", at(2, 0), at(5, 0));
    assert_eq!(set.get("a").unwrap().low_water, at(3, 10));
    assert_eq!(set.get("a").unwrap().highest_sent, at(5, 0));
    assert_eq!(set.low_water(at(9, 9)), None, "not configured");
    set.configure(["a"], at(4, 0), 0);
    assert_eq!(set.low_water(at(9, 9)), Some(at(3, 10)));
    set.configure(["b"], at(4, 0), 100);
    assert_eq!(set.get("a").unwrap().removed_at_ms, Some(100));
    assert_eq!(set.low_water(at(9, 9)), Some(at(3, 10)), "kept for a while");
    assert_eq!(set.expire(200, 100), ["a".into()]);
    assert_eq!(set.low_water(at(9, 9)), Some(at(4, 0)));
    set.configure([], at(4, 0), 200);
    assert_eq!(set.expire(300, 100), ["b".into()]);
    assert_eq!(
        set.low_water(at(9, 9)),
        Some(at(9, 9)),
        "nobody to wait for"
    );
    set.add("a", at(3, 10));
    set.remove("a", 100);
    assert!(set.expire(199, 100).is_empty());
    assert_eq!(set.add("a", at(9, 9)).low_water, at(3, 10), "came back");
    set.remove("a", 100);
    assert_eq!(set.expire(200, 100), ["a".into()]);
}
