//! CPU use of the measured processes and of the rest of the machine.

use std::fs;
use std::time::{Duration, Instant};

use testkit::wan::ROUTER_THREAD;

/// The author's and the subscriber's process in reports.
pub const DAEMONS: [&str; 2] = ["rhio A", "rhio B"];
/// The unit of processor time in `/proc` on every Linux that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU seconds of one process, by the names of its threads.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Threads(pub Vec<(String, f64)>);

impl Threads {
    /// A process's CPU time by thread, excluding threads that have exited.
    fn of(pid: u32) -> Self {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let mut sums = Self::default();
        for task in tasks {
            let Some((name, seconds)) = read_stat(&task.path().join("stat").to_string_lossy()) else { continue };
            // The scheduler counts nanoseconds. Ticks are too coarse for a short run.
            let scheduled = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
            let nanoseconds = scheduled.split(' ').next().and_then(|field| field.parse::<f64>().ok());
            sums.add(&name, nanoseconds.map_or(seconds, |nanoseconds| nanoseconds / 1e9));
        }
        sums
    }

    fn add(&mut self, name: &str, seconds: f64) {
        // `worker-3` and `worker-4` do the same work.
        let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, sum)) => *sum += seconds,
            None => self.0.push((name.to_owned(), seconds)),
        }
    }

    fn since(&self, before: &Self) -> Self {
        let earlier = |name: &str| before.0.iter().find(|(known, _)| known == name).map_or(0.0, |(_, sum)| *sum);
        let mut used: Vec<_> = self.0.iter().map(|(name, sum)| (name.clone(), sum - earlier(name))).collect();
        used.retain(|(_, sum)| *sum > 0.0);
        used.sort_by(|a, b| b.1.total_cmp(&a.1));
        Self(used)
    }
}

/// Results are unreliable if other programs keep more processors than this busy.
pub const QUIET: f64 = 0.1;

/// What one process used.
#[derive(Clone, Debug)]
pub struct Used {
    /// Its name in the report.
    pub who: &'static str,
    /// CPU seconds, user and system together.
    pub seconds: f64,
    /// The same by thread.
    pub threads: Threads,
}

/// The starting point of a measurement.
#[derive(Clone, Debug)]
pub struct Meter {
    at: Instant,
    machine: f64,
    own: f64,
    own_threads: Threads,
    processes: Vec<(&'static str, u32, f64, Threads)>,
}

/// What was used since a [`Meter`] began.
#[derive(Clone, Debug)]
pub struct Usage {
    /// By process.
    pub processes: Vec<Used>,
    /// CPU seconds of this program, which publishes and watches.
    pub own: f64,
    /// Of these, the CPU seconds of the emulated link.
    pub link: f64,
    /// Processors that other programs kept busy, on average. This includes kernel threads that do the benchmark's IO.
    pub others: f64,
}

impl Usage {
    /// Adds a process that started after the meter, and so was counted among the others. `time` is how long it ran.
    pub fn add_process(&mut self, who: &'static str, seconds: f64, time: Duration) {
        self.others = (self.others - seconds / time.as_secs_f64()).max(0.0);
        self.processes.push(Used { who, seconds, threads: Threads::default() });
    }
}

impl Meter {
    /// Starts measuring these processes.
    pub fn start(processes: &[(&'static str, u32)]) -> Self {
        Self {
            at: Instant::now(),
            machine: machine(),
            own: seconds(std::process::id()),
            own_threads: Threads::of(std::process::id()),
            processes: processes.iter().map(|(who, pid)| (*who, *pid, seconds(*pid), Threads::of(*pid))).collect(),
        }
    }

    /// Returns the usage so far.
    pub fn read(&self) -> Usage {
        let mut processes = Vec::new();
        for (who, pid, seconds_before, threads_before) in &self.processes {
            let threads = Threads::of(*pid).since(threads_before);
            // The sum is exact, but lacks threads that have exited. The total has them, to within two ticks.
            let sum: f64 = threads.0.iter().map(|(_, seconds)| seconds).sum();
            let total = seconds(*pid) - seconds_before;
            processes.push(Used { who, seconds: sum.max(total - 2.0 / TICKS_PER_SECOND), threads });
        }
        let own = seconds(std::process::id()) - self.own;
        let ours: f64 = own + processes.iter().map(|used| used.seconds).sum::<f64>();
        let others = (machine() - self.machine - ours).max(0.0) / self.at.elapsed().as_secs_f64();
        let own_threads = Threads::of(std::process::id()).since(&self.own_threads);
        let link = own_threads.0.iter().find(|(name, _)| name == ROUTER_THREAD).map_or(0.0, |(_, sum)| *sum);
        Usage { processes, own, link, others }
    }
}

/// CPU seconds of one process.
pub fn seconds(pid: u32) -> f64 {
    read_stat(&format!("/proc/{pid}/stat")).map_or(0.0, |(_, seconds)| seconds)
}

/// Name and CPU seconds of a process or thread.
fn read_stat(path: &str) -> Option<(String, f64)> {
    let text = fs::read_to_string(path).ok()?;
    // The name in parentheses may contain spaces and parentheses. Field 3 follows it.
    let (front, rest) = text.rsplit_once(") ")?;
    let name = front.split_once('(')?.1;
    let ticks: f64 = rest.split(' ').skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    Some((name.to_owned(), ticks / TICKS_PER_SECOND))
}

/// The machine's CPU seconds since boot, excluding interrupt handling. Time that a hypervisor stole counts as busy.
fn machine() -> f64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let fields: Vec<_> = text.lines().next().unwrap_or_default().split_whitespace().collect();
    let [_, user, nice, system, _, _, _, _, steal, ..] = fields[..] else { return 0.0 };
    [user, nice, system, steal].iter().filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_SECOND
}

/// Processors that are busy while the benchmark is idle.
pub async fn noise() -> f64 {
    let meter = Meter::start(&[]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    meter.read().others
}

/// Waits, up to `longest`, until the machine has been idle for a second.
pub async fn quiet(longest: Duration) {
    let end = Instant::now() + longest;
    while Instant::now() < end && noise().await > QUIET {}
}

/// Flushes dirty pages, so that writeback does not disturb the next measurement.
pub async fn settle() {
    let _ = tokio::task::spawn_blocking(rustix::fs::sync).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_attributed_to_its_process() {
        let meter = Meter::start(&[("me", std::process::id())]);
        let end = Instant::now() + Duration::from_secs(20);
        while meter.read().own <= 0.2 {
            assert!(Instant::now() < end, "nothing is counted");
        }
        let usage = meter.read();
        assert!(usage.processes[0].seconds > 0.1 && !usage.processes[0].threads.0.is_empty(), "{usage:?}");
    }

    #[test]
    fn threads_of_one_kind_are_added_up() {
        let mut threads = Threads::default();
        threads.add("worker-1", 1.0);
        threads.add("worker-12", 2.0);
        threads.add("main", 0.5);
        assert_eq!(threads.0, [("worker".to_owned(), 3.0), ("main".to_owned(), 0.5)]);
        let later = Threads(vec![("worker".to_owned(), 4.0), ("main".to_owned(), 0.5)]);
        assert_eq!(later.since(&threads).0, [("worker".to_owned(), 1.0)]);
    }
}
