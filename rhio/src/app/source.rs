//! Loads the configuration on SIGHUP, and when it or a file that it names changes.

use std::path::PathBuf;
use std::time::Duration;

use rhio_config::{Config, ConfigError, Loaded, Overrides};
use rhio_process::signals::{ControlEvent, Signals};
use tokio::sync::watch;

use super::reload_health::ReloadHealth;
use super::revision::{Revision, Update};
use crate::config_file::{FILE_CHANGED, FileWatcher};
use crate::status::overview::Overview;
use crate::telemetry::logging;

const POLL: Duration = Duration::from_secs(2);
/// The most loads in a row, if each names other files than the one before.
const MAX_LOADS: usize = 3;

/// Publishes each valid revision.
pub struct Source<'a> {
    /// What the process started with.
    started: Config,
    overrides: Overrides,
    files: FileWatcher,
    updates: watch::Sender<Update>,
    overview: &'a Overview,
    health: &'a ReloadHealth,
}

impl<'a> Source<'a> {
    pub fn new(
        loaded: Loaded,
        overrides: Overrides,
        overview: &'a Overview,
        health: &'a ReloadHealth,
    ) -> (Self, watch::Receiver<Update>) {
        let mut files = FileWatcher::since(loaded.file.clone(), loaded.digest, POLL);
        files.watch(watched(&loaded));
        // A secret may have changed since it was loaded.
        let is_current = |again: Loaded| again.config == loaded.config;
        let has_secret_files = loaded.secret_files.iter().any(|path| path.is_file());
        if has_secret_files && !rhio_config::load(&overrides, &rhio_config::environment()).is_ok_and(is_current) {
            files.mark_changed();
        }
        let revision = Revision::new(loaded.config.clone(), |path| files.hash(path));
        let (updates, receiver) = watch::channel(Update { revision, why: None });
        (Self { started: loaded.config, overrides, files, updates, overview, health }, receiver)
    }

    /// Runs until a signal stops the process, and returns the signal's name.
    pub async fn run(mut self, mut signals: Signals) -> &'static str {
        let mut is_invalid = false;
        let mut applied = self.started.clone();
        loop {
            let (why, is_retry) = tokio::select! {
                event = self.files.next_event(&mut signals) => match event {
                    ControlEvent::Stop(signal) => return signal,
                    ControlEvent::Reload(why) => (why, false),
                },
                // The files that an invalid configuration names are unknown, and creating one of them may fix it.
                () = tokio::time::sleep(POLL), if is_invalid => (FILE_CHANGED, true),
            };
            let outcome = self.load();
            is_invalid = outcome.is_err();
            match outcome {
                Ok(config) => {
                    logging::set_level(&config.log_level);
                    self.health.valid(&self.started.needs_restart(&config));
                    self.overview.configure(&config);
                    applied.clone_from(&config);
                    let revision = Revision::new(config, |path| self.files.hash(path));
                    self.updates.send_replace(Update { revision, why: Some(why) });
                }
                Err(failure) => {
                    self.rotate_secrets(&mut applied);
                    self.health.invalid(&failure, is_retry);
                }
            }
        }
    }

    /// Applies replaced token and gateway key files alone, so that an unrelated error cannot keep a revoked secret valid.
    fn rotate_secrets(&self, applied: &mut Config) {
        let token = applied.api_token_file.as_deref().and_then(rhio_config::read_api_token);
        let token = token.or_else(|| applied.api_token.clone());
        let mut gateway = applied.s3_gateway.clone();
        if let Some(gateway) = &mut gateway {
            gateway.reread_keys();
        }
        if token != applied.api_token || gateway != applied.s3_gateway {
            (applied.api_token, applied.s3_gateway) = (token, gateway);
            self.overview.configure(applied);
        }
    }

    /// Every file is hashed before it is loaded, so that no later write goes unnoticed.
    fn load(&mut self) -> Result<Config, ConfigError> {
        let mut loads = 1..MAX_LOADS;
        loop {
            self.files.mark_seen();
            let loaded = rhio_config::load(&self.overrides, &rhio_config::environment())?;
            if !self.files.watch(watched(&loaded)) || loads.next().is_none() {
                return Ok(loaded.config);
            }
        }
    }
}

fn watched(loaded: &Loaded) -> impl Iterator<Item = PathBuf> {
    loaded.file.iter().chain(&loaded.secret_files).chain(Revision::files(&loaded.config)).cloned()
}
