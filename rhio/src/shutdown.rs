//! The events that stop or reload the daemon.

pub use rhio_process::signals::{ControlEvent, Signals};

use crate::config_file::FileWatcher;

/// The reason for a reload that no signal asked for.
pub const FILE_CHANGED: &str = "the file changed";

/// Waits for a signal, or for a change of a watched file. Cancel-safe.
pub async fn next_event(signals: &mut Signals, files: &mut FileWatcher) -> ControlEvent {
    tokio::select! {
        event = signals.next() => event,
        () = files.changed() => ControlEvent::Reload(FILE_CHANGED),
    }
}
