//! Works around a glommio bug by periodically waking each executor's main task from another thread.
//!
//! If the kernel deschedules a glommio 0.9 executor between setting its preemption timer and
//! running a task (in glommio's `run_task_queues`), the executor goes to sleep although tasks are
//! ready, possibly for ever. Any wake-up from another thread ends that sleep, but the bug can
//! strike again at once. One thread sends the wake-ups for all executors.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak, mpsc};
use std::task::{Poll, Waker};
use std::time::Duration;

/// How often a task that waits is woken.
const WAKE_INTERVAL: Duration = Duration::from_millis(200);
/// If a task has been woken this many times without being polled, the pauses between further
/// wake-ups start to double. glommio panics once a task has 32,767 unhandled wake-ups.
const STEADY_WAKES_MAX: u64 = 1_000;

/// The state of a main task, shared between its executor and the waking thread.
#[derive(Default)]
pub(super) struct MainTask {
    /// The task's waker, registered each time the task is polled.
    waker: AtomicWaker,
    /// Whether the task is being polled. One poll of an idle shard can last for hours, and wake-ups
    /// are not handled meanwhile.
    is_in_poll: AtomicBool,
}

impl MainTask {
    /// Creates a task that is woken periodically from its first poll until it is dropped.
    ///
    /// # Errors
    /// The waking thread cannot be created.
    pub(super) fn watched() -> Result<Arc<Self>, String> {
        static WAKING: LazyLock<Result<mpsc::Sender<Watch>, String>> = LazyLock::new(start_waking);
        let task = Arc::default();
        let sent = WAKING.clone()?.send(Watch::of(&task));
        sent.map_err(|_| "BUG: the thread that wakes executors has ended")?;
        Ok(task)
    }

    /// Runs `main` as this task.
    pub(super) async fn run(&self, main: impl Future<Output = ()>) {
        // Leak one waker: glommio may use freed memory if another thread drops a task's last waker.
        std::mem::forget(poll_fn(|context| Poll::Ready(context.waker().clone())).await);
        let mut main = pin!(main);
        poll_fn(|context| {
            self.waker.register(context.waker());
            self.is_in_poll.store(true, Relaxed);
            let polled = main.as_mut().poll(context);
            self.is_in_poll.store(false, Relaxed);
            polled
        })
        .await;
    }
}

fn start_waking() -> Result<mpsc::Sender<Watch>, String> {
    let (sender, new) = mpsc::channel();
    let wake = move || {
        let mut all = Vec::new();
        loop {
            std::thread::sleep(WAKE_INTERVAL);
            all.extend(new.try_iter());
            all.retain_mut(Watch::tick);
        }
    };
    let thread = std::thread::Builder::new().name("waker".to_owned());
    thread.spawn(wake).map_err(|error| error.to_string())?;
    Ok(sender)
}

/// The waking thread's state for one task.
struct Watch {
    task: Weak<MainTask>,
    waker: Waker,
    /// For how many wake-up intervals (`WAKE_INTERVAL`) the task has been waiting since it was last
    /// polled.
    ticks: u64,
}

impl Watch {
    fn of(task: &Arc<MainTask>) -> Self {
        Self {
            task: Arc::downgrade(task),
            waker: Waker::noop().clone(),
            ticks: 0,
        }
    }

    /// Wakes the task if that is due. Returns whether it still exists.
    fn tick(&mut self) -> bool {
        let Some(task) = self.task.upgrade() else {
            return false;
        };
        if let Some(waker) = task.waker.take() {
            (self.waker, self.ticks) = (waker, 0);
        }
        if !task.is_in_poll.load(Relaxed) {
            self.ticks += 1;
            if self.ticks <= STEADY_WAKES_MAX || self.ticks.is_power_of_two() {
                self.waker.wake_by_ref();
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;
    use std::task::{Context, Wake};

    #[derive(Default)]
    struct Wakes(AtomicU64);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// Simulates a task with one poll that lasts `during` wake-up intervals, after which it is
    /// pending for `after` intervals. Returns how often it was woken.
    fn wakes(during: u64, after: u64) -> u64 {
        let (task, wakes) = (Arc::<MainTask>::default(), Arc::<Wakes>::default());
        let mut watch = Watch::of(&task);
        let mut pass = |ticks| (0..ticks).for_each(|_| assert!(watch.tick()));
        let main = poll_fn(|_| {
            pass(during);
            Poll::Pending
        });
        let waker = Waker::from(wakes.clone());
        let polled = pin!(task.run(main)).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        pass(after);
        wakes.0.load(Relaxed)
    }

    #[test]
    fn a_task_is_woken_on_each_tick_however_long_its_last_poll_took() {
        assert_eq!(wakes(0, 3), 3);
        assert_eq!(wakes(100_000, 3), 3);
    }

    #[test]
    fn a_task_that_does_not_react_is_woken_ever_more_rarely() {
        assert_eq!(wakes(0, 1_023), 1_000);
        assert_eq!(wakes(0, 1 << 20), 1_011);
    }

    #[test]
    fn a_task_that_has_ended_is_forgotten() {
        let task = Arc::default();
        let mut watch = Watch::of(&task);
        drop(task);
        assert!(!watch.tick());
    }
}
