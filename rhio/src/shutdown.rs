//! The signals that end or reload the daemon.

use std::io;

use crate::config_file::FileWatcher;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The reason for a reload that no signal asked for.
pub const FILE_CHANGED: &str = "the file changed";

/// Listens for SIGTERM (Kubernetes), SIGINT (Ctrl-C) and SIGHUP (reload).
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Begins to listen; from here on none of them kills the process.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for a signal to end, or for one to reload. Cancel-safe.
    pub async fn next(&mut self) -> ControlEvent {
        tokio::select! {
            _ = self.terminate.recv() => ControlEvent::Stop("SIGTERM"),
            _ = self.interrupt.recv() => ControlEvent::Stop("SIGINT"),
            _ = self.hangup.recv() => ControlEvent::Reload("SIGHUP"),
        }
    }

    /// Like [`Signals::next`]; a change of a watched file asks for a reload, too. Cancel-safe.
    pub async fn next_or_changed(&mut self, file: &mut FileWatcher) -> ControlEvent {
        tokio::select! {
            told = self.next() => told,
            () = file.changed() => ControlEvent::Reload(FILE_CHANGED),
        }
    }
}

/// What the process is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlEvent {
    /// Stop, because of this signal.
    Stop(&'static str),
    /// Read the configuration again, for this reason.
    Reload(&'static str),
}
