//! Shows in health, and logs once, why the configuration on disk is not in effect.

use std::sync::Arc;

use parking_lot::Mutex;
use rhio_config::ConfigError;
use tracing::{error, warn};

use crate::status::overview::Overview;

/// Merges what loading and applying report.
pub struct ReloadHealth {
    overview: Arc<Overview>,
    state: Mutex<State>,
}

#[derive(Clone, Default, PartialEq)]
struct State {
    invalid: Option<String>,
    needs_restart: Vec<&'static str>,
    pending: Vec<String>,
}

impl ReloadHealth {
    pub fn new(overview: Arc<Overview>) -> Self {
        Self { overview, state: Mutex::default() }
    }

    /// The configuration has errors. A retry logs them only if they have changed.
    pub fn invalid(&self, failure: &ConfigError, is_retry: bool) {
        if self.update(|state| state.invalid = Some(failure.to_string())) || !is_retry {
            for problem in failure.problems() {
                error!(
                    code = "config_reload_failed",
                    "failed to reload configuration, keeping the previous one: {problem}"
                );
            }
        }
    }

    /// The configuration is valid, and these keys cannot be reloaded.
    pub fn valid(&self, needs_restart: &[&'static str]) {
        self.update(|state| (state.invalid, state.needs_restart) = (None, needs_restart.to_vec()));
        if !needs_restart.is_empty() {
            warn!(
                code = "config_restart_required",
                keys = needs_restart.join(", "),
                "changed keys cannot be reloaded; restart rhio to apply them"
            );
        }
    }

    /// Why valid settings are not applied yet; empty when all are.
    pub fn pending(&self, reasons: &[String]) {
        if self.update(|state| state.pending = reasons.to_vec()) {
            for error in reasons {
                warn!(
                    code = "config_reload_pending",
                    error, "failed to apply new settings; keeping the previous ones and retrying"
                );
            }
        }
    }

    /// Returns whether anything changed.
    fn update(&self, change: impl FnOnce(&mut State)) -> bool {
        let mut state = self.state.lock();
        let before = state.clone();
        change(&mut state);
        if *state == before {
            return false;
        }
        let pending = (!state.pending.is_empty()).then(|| format!("{}; retrying", state.pending.join("; ")));
        self.overview.reload.set_outcome(state.invalid.as_deref().or(pending.as_deref()), &state.needs_restart);
        true
    }
}
