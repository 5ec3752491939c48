//! Records why the configuration file is not in effect: it is invalid, needs a restart, or differs from the leader's.
//! Each of these conditions makes health `Degraded`; none makes the node unready. `docs/operations/troubleshooting.md` lists
//! them, with what clears each.

use parking_lot::Mutex;
use rhio_router::{Diagnostic, ErrorCode};

/// Characters of a configuration error that are shown. The log has all of it.
const MAX_ERROR_CHARS: usize = 500;

/// How the configuration file differs from what is in effect.
#[derive(Debug, Default)]
pub struct ReloadStatus(Mutex<Reload>);

#[derive(Debug, Default)]
struct Reload {
    revision: Option<String>,
    refused: Option<Diagnostic>,
    restart: Option<Diagnostic>,
    drift: Option<Diagnostic>,
}

impl ReloadStatus {
    /// Records why the file is not in effect, one error on each line, and the changed keys that cannot be reloaded.
    pub fn set_outcome(&self, errors: Option<&str>, needs_restart: &[&str]) {
        let refused = errors.map(|errors| {
            let mut lines = errors.lines();
            let first: String = lines.next().unwrap_or_default().chars().take(MAX_ERROR_CHARS).collect();
            let more = if lines.next().is_some() { " (see the log for more errors)" } else { "" };
            Diagnostic::new(ErrorCode::ReloadRefused, format!("failed to reload: {first}{more}"))
        });
        let message = format!("changed keys need a restart to take effect: {}", needs_restart.join(", "));
        let restart = (!needs_restart.is_empty()).then(|| Diagnostic::new(ErrorCode::RestartRequired, message));
        let mut reload = self.0.lock();
        (reload.refused, reload.restart) = (refused, restart);
    }

    /// Records the `config_revision` of the file whose peers and entries are in effect.
    pub fn set_revision(&self, revision: Option<String>) {
        self.0.lock().revision = revision;
    }

    /// That revision. Read it before the state that it is reported with, which is then at least as new.
    pub fn revision(&self) -> Option<String> {
        self.0.lock().revision.clone()
    }

    /// Names the leader whose configuration differs from this standby's, if there is one.
    pub fn differs_from(&self, leader: Option<&str>) {
        let drift = leader.map(|leader| format!("the configuration differs from that of the leader, {leader}"));
        self.0.lock().drift = drift.map(|message| Diagnostic::new(ErrorCode::ReplicaDiffers, message));
    }

    /// The conditions that hold now, each with the name of what it affects.
    pub fn conditions(&self) -> Vec<(String, Diagnostic)> {
        let reload = self.0.lock();
        let all = reload.refused.iter().chain(&reload.restart).chain(&reload.drift);
        all.map(|diagnostic| ("configuration".to_owned(), diagnostic.clone())).collect()
    }
}
