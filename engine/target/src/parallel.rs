//! Maps a slice on several threads.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{Builder, scope};

/// How many items a thread takes at a time.
const BATCH_ITEMS: usize = 8;

/// Applies `work` to each item on up to `threads` threads, the caller's among them. Each thread
/// gets its state from `new_state`. The results are in the order of the items.
pub(crate) fn map<T: Sync, S, R: Send>(
    items: &[T],
    threads: usize,
    new_state: impl Fn() -> S + Sync,
    work: impl Fn(&mut S, &T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let run = || {
        let mut state = None;
        let mut done = Vec::new();
        loop {
            let number = next.fetch_add(1, Relaxed);
            let Some(batch) = items.chunks(BATCH_ITEMS).nth(number) else {
                return done;
            };
            let state = state.get_or_insert_with(&new_state);
            done.push((
                number,
                Vec::from_iter(batch.iter().map(|item| work(state, item))),
            ));
        }
    };
    let mut done = scope(|scope| {
        // If a thread cannot be started, the others do its share.
        let start = |_| {
            Builder::new()
                .name("relabel".into())
                .spawn_scoped(scope, run)
                .ok()
        };
        let others = Vec::from_iter((1..threads).filter_map(start));
        let mut done = run();
        for other in others {
            done.extend(
                other
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            );
        }
        done
    });
    done.sort_unstable_by_key(|(number, _)| *number);
    done.into_iter().flat_map(|(_, batch)| batch).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn results_are_in_order_on_any_number_of_threads() {
        let items = Vec::from_iter(0..1_003);
        for threads in [0, 1, 4] {
            assert_eq!(super::map(&items, threads, || (), |(), item| *item), items);
        }
    }
}
