//! The signals that stop or reload a process.

use std::io;

use nix::sys::signal::SigSet;
use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2, SIGXFSZ};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// These would kill the process. Log rotation scripts send the first two, and the third accompanies a write that fails anyway.
const IGNORED: [nix::sys::signal::Signal; 3] = [SIGUSR1, SIGUSR2, SIGXFSZ];

fn handled() -> SigSet {
    [SIGHUP, SIGINT, SIGTERM].into_iter().chain(IGNORED).collect()
}

/// Keeps signals pending until [`unblock`] or [`Signals::new`] is called on this thread. Call it first in `main`: it takes
/// milliseconds to find out whether the process is a daemon, and to install handlers.
pub fn block() {
    // It fails only for invalid arguments.
    let _ = handled().thread_block();
}

/// Delivers pending and future signals. Without a handler, they end the process.
pub fn unblock() {
    let _ = handled().thread_unblock();
}

/// What the process is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlEvent {
    /// Stop, because of this signal.
    Stop(&'static str),
    /// Read the configuration again, for this reason.
    Reload(&'static str),
}

/// Listens for SIGTERM (Kubernetes), SIGINT (Ctrl-C) and SIGHUP (reload).
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the handlers, and then receives the signals that [`block`] kept pending. Needs a Tokio runtime.
    pub fn new() -> io::Result<Self> {
        let signals = Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        };
        for ignored in IGNORED {
            // Tokio never removes a handler.
            drop(signal(SignalKind::from_raw(ignored as i32))?);
        }
        unblock();
        Ok(signals)
    }

    /// Waits for a signal to stop or to reload. Cancel-safe.
    pub async fn next(&mut self) -> ControlEvent {
        tokio::select! {
            _ = self.terminate.recv() => ControlEvent::Stop("SIGTERM"),
            _ = self.interrupt.recv() => ControlEvent::Stop("SIGINT"),
            _ = self.hangup.recv() => ControlEvent::Reload("SIGHUP"),
        }
    }

    /// Waits for a signal to stop, and leaves a SIGHUP for [`Signals::next`]. Cancel-safe.
    pub async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
