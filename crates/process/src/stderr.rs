//! Standard error for a process that must keep working when the reader of its log stops reading.
//!
//! After [`start`], lines go through a bounded queue to a thread that does the blocking writes. Lines that do not fit are dropped
//! and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;
use tracing::warn;

/// The most bytes that wait for the reader: a few thousand lines.
const MAX_QUEUED: usize = 1 << 20;
/// How long an exiting process waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a full descriptor is retried if another process has made it non-blocking.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue { lines: VecDeque::new(), bytes: 0 });
static LINE_QUEUED: Condvar = Condvar::new();
static DRAINED: Condvar = Condvar::new();
static IS_QUEUEING: AtomicBool = AtomicBool::new(false);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Starts queueing. Call it once, and call [`flush`] before the process exits.
///
/// A regular file has no reader to wait for. It is still written directly, so that a crash loses no line.
pub fn start() -> io::Result<()> {
    if !fstat(io::stderr()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile) {
        thread::Builder::new().name("stderr".to_owned()).spawn(write_queued)?;
        IS_QUEUEING.store(true, Ordering::Release);
    }
    Ok(())
}

/// Writes or queues a line, which includes its line end.
pub fn write_line(line: &[u8]) {
    let is_accepted = if IS_QUEUEING.load(Ordering::Acquire) { enqueue(line) } else { write_all(line).is_ok() };
    if !is_accepted {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until the queue is empty, for a second at most.
pub fn flush() {
    DRAINED.wait_while_for(&mut QUEUE.lock(), |queue| queue.bytes > 0, FLUSH_TIMEOUT);
}

/// The lines lost to a full queue or a failed write since the process started.
pub fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// [`write_line`] for a log formatter, which passes each line in one call. It never fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn enqueue(line: &[u8]) -> bool {
    let mut queue = QUEUE.lock();
    if queue.bytes + line.len() > MAX_QUEUED {
        return false;
    }
    queue.bytes += line.len();
    queue.lines.push_back(line.to_vec());
    LINE_QUEUED.notify_one();
    true
}

fn write_queued() {
    let mut reported = 0;
    loop {
        let line = next_line();
        if write_all(&line).is_err() {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else if dropped_lines() > reported && QUEUE.lock().bytes <= MAX_QUEUED / 2 {
            // The queue has capacity for the report again.
            let lines = dropped_lines() - reported;
            reported += lines;
            warn!(code = "log_lines_dropped", lines, "dropped log lines because standard error was not read in time");
        }
        let mut queue = QUEUE.lock();
        queue.bytes -= line.len();
        if queue.bytes == 0 {
            DRAINED.notify_all();
        }
    }
}

fn next_line() -> Vec<u8> {
    let mut queue = QUEUE.lock();
    loop {
        match queue.lines.pop_front() {
            Some(line) => return line,
            None => LINE_QUEUED.wait(&mut queue),
        }
    }
}

fn write_all(mut rest: &[u8]) -> io::Result<()> {
    let stderr = io::stderr().lock();
    while !rest.is_empty() {
        match rustix::io::write(&stderr, rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => rest = rest.get(written..).unwrap_or_default(),
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => thread::sleep(RETRY_INTERVAL),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
