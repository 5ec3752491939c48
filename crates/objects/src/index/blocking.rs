//! Keeps synchronous index work from stalling the other tasks of its worker thread. A node on two cores has only one.

use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

/// The time that a store's calls may add up to between two handovers of the worker's other tasks.
const MAX_RUN: Duration = Duration::from_millis(10);
/// Enough for another thread to wake up and take those tasks.
const HANDOVER: Duration = Duration::from_micros(100);

fn can_hand_over() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs `work` on this thread, and moves its other tasks to another thread if the runtime can do that.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if can_hand_over() { tokio::task::block_in_place(work) } else { work() }
}

/// For calls that are each too short for [`blocking`], but may come by the million.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    spent: Duration,
}

impl Pacer {
    pub fn run<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = call();
        self.spent += started.elapsed();
        if self.spent >= MAX_RUN {
            self.spent = Duration::ZERO;
            // Once another thread has taken the other tasks it keeps them, and this task goes on alone until it yields.
            if can_hand_over() {
                tokio::task::block_in_place(|| std::thread::sleep(HANDOVER));
            }
        }
        result
    }
}
