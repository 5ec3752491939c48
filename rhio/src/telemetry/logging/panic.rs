//! A panic in any task or thread is logged and ends the process.
//!
//! Otherwise only that task would end, and the daemon would look alive while part of its work has stopped. Stored state is
//! crash-safe, so a restart is the recovery.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The event's target, which no log filter turns off.
pub(super) const TARGET: &str = "rhio::panic";
/// The same status as Rust's own for a panic in the main thread.
const EXIT_STATUS: i32 = 101;
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(log_and_exit));
}

fn log_and_exit(panic: &PanicHookInfo<'_>) {
    static EXITING: AtomicBool = AtomicBool::new(false);
    if EXITING.swap(true, Ordering::SeqCst) {
        // The first panic is the one to report, and its thread ends the process.
        loop {
            thread::park();
        }
    }
    let reason = panic.payload_as_str().unwrap_or("no message").to_owned();
    let location = panic.location().map(ToString::to_string);
    let thread = thread::current().name().map(str::to_owned);
    let backtrace = Backtrace::capture();
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    let log = move || {
        tracing::error!(
            target: TARGET,
            code = "panic",
            location,
            thread,
            backtrace,
            "rhio panicked and is exiting: {reason}; this is a bug; please report it"
        );
        rhio_process::stderr::flush();
    };
    // On another thread, because this one may hold a lock that logging needs.
    let (logged, wait) = mpsc::channel();
    let elsewhere = log.clone();
    let logger = thread::Builder::new().spawn(move || {
        elsewhere();
        let _ = logged.send(());
    });
    match logger {
        Ok(_) => drop(wait.recv_timeout(LOG_TIMEOUT)),
        Err(_) => log(),
    }
    std::process::exit(EXIT_STATUS);
}
