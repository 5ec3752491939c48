//! What outlives an entry's stores: their failures with the backoff of each kind, and the progress of the current load.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_objects_proto::index::StoreError;
use rhio_replication::status::{Diagnostic, EntryStatus, ErrorCode, LastError};
use tracing::{Span, info, warn};

/// Each retry may cost a rebuild.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(60 * 60));
/// The backoff starts over after this long without a failure.
const BACKOFF_RESET: Duration = Duration::from_secs(24 * 60 * 60);
/// A second corrupt file within this time means that the disk is unusable.
const CORRUPTION_WINDOW: Duration = Duration::from_secs(60 * 60);

/// The last failure of one kind.
#[derive(Debug)]
struct Failure {
    message: String,
    at: Instant,
    delay: Duration,
}

impl Failure {
    fn after(previous: Option<&Self>, message: String) -> Self {
        let delay = match previous {
            // Several stores of one load fail together.
            Some(previous) if !previous.is_due() => previous.delay,
            Some(previous) if previous.at.elapsed() < BACKOFF_RESET => BACKOFF.after(previous.delay),
            _ => BACKOFF.min,
        };
        Self { message, at: Instant::now(), delay }
    }

    fn is_due(&self) -> bool {
        self.at.elapsed() >= self.delay
    }
}

#[derive(Debug, Default)]
pub(super) struct EntryState {
    status: Option<EntryStatus>,
    disk_failure: Option<Failure>,
    /// Set while new stores are kept in memory. Only a load clears it, so a running entry does not retry the disk.
    notice: Option<LastError>,
    too_large: Option<Failure>,
    corrupt_at: Option<Instant>,
    /// The last failure since a load began.
    handled: Option<StoreError>,
    /// The loads in progress. Two overlap when one worker takes over from another.
    loads: usize,
    replayed: u64,
    /// The load has created an empty index, and has not replayed anything since.
    is_empty: bool,
    /// The handle that last opened or created the file.
    pub user: u64,
    /// A file has been opened or committed since this was last cleared.
    pub was_saved: bool,
}

impl EntryState {
    pub fn set_status(&mut self, status: &EntryStatus) {
        self.status = Some(status.clone());
        self.set_notice(self.notice.clone());
    }

    fn set_notice(&mut self, notice: Option<LastError>) {
        if let Some(status) = &self.status {
            status.set_index_notice(notice.clone());
        }
        self.notice = notice;
    }

    fn span(&self) -> Span {
        self.status.as_ref().map_or_else(Span::current, |status| status.span().clone())
    }

    /// Why new stores are kept in memory, if they are.
    pub fn disk_failure(&self) -> Option<String> {
        self.notice.as_ref().and(self.disk_failure.as_ref()).map(|failure| failure.message.clone())
    }

    /// Whether the next load uses the disk.
    pub fn is_disk_due(&self) -> bool {
        self.disk_failure.as_ref().is_none_or(Failure::is_due)
    }

    pub fn is_handled(&self, error: &StoreError) -> bool {
        self.handled.as_ref() == Some(error)
    }

    pub fn on_failure(&mut self, error: &StoreError) {
        self.handled = Some(error.clone());
        match error {
            StoreError::TooLarge(message) => {
                self.too_large = Some(Failure::after(self.too_large.as_ref(), message.clone()));
            }
            StoreError::Corrupt(message) => match self.corrupt_at.replace(Instant::now()) {
                Some(before) if before.elapsed() < CORRUPTION_WINDOW => self.fall_back(format!("repeated {message}")),
                _ => self.warn(&Diagnostic::new(ErrorCode::IndexCorrupt, format!("{error}; rebuilding it"))),
            },
            StoreError::Unavailable(message) => self.fall_back(message.clone()),
        }
    }

    fn fall_back(&mut self, message: String) {
        let diagnostic = Diagnostic::new(ErrorCode::IndexDisk, format!("{message}; keeping the index in memory"));
        self.disk_failure = Some(Failure::after(self.disk_failure.as_ref(), message));
        if self.notice.is_none() {
            self.warn(&diagnostic);
            self.set_notice(Some(LastError { diagnostic, at: SystemTime::now() }));
        }
    }

    fn warn(&self, diagnostic: &Diagnostic) {
        match &self.status {
            Some(status) => status.report_error(diagnostic),
            None => warn!(code = diagnostic.code(), remedy = diagnostic.remedy(), "{diagnostic}"),
        }
    }

    pub fn on_create(&mut self) {
        self.is_empty = self.loads > 0;
    }

    /// Returns whether these are the first entries of a rebuild.
    pub fn count_replayed(&mut self, entries: u64) -> bool {
        if self.loads == 0 || entries == 0 {
            return false;
        }
        self.set_replayed(self.replayed.saturating_add(entries));
        let is_rebuild = std::mem::take(&mut self.is_empty);
        if is_rebuild {
            info!(parent: &self.span(), code = "index_rebuilding", "rebuilding the index from the state stream");
        }
        is_rebuild
    }

    /// Moves the failures into the past.
    #[cfg(test)]
    pub fn advance(&mut self, time: Duration) {
        self.disk_failure.iter_mut().chain(&mut self.too_large).for_each(|failure| failure.at -= time);
    }

    fn set_replayed(&mut self, replayed: u64) {
        self.replayed = replayed;
        if let Some(status) = &self.status {
            status.set_replayed((replayed > 0).then_some(replayed));
        }
    }
}

/// A load in progress. The entry's status shows the replayed entries until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Loading(Arc<Mutex<EntryState>>);

impl Loading {
    pub(super) fn begin(shared: &Arc<Mutex<EntryState>>) -> Result<Self, StoreError> {
        let mut state = shared.lock();
        if let Some(failure) = state.too_large.as_ref().filter(|failure| !failure.is_due()) {
            return Err(StoreError::TooLarge(failure.message.clone()));
        }
        if state.is_disk_due() {
            state.set_notice(None);
        }
        state.loads += 1;
        state.handled = None;
        state.is_empty = false;
        state.set_replayed(0);
        Ok(Self(Arc::clone(shared)))
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.loads -= 1;
        if state.loads == 0 {
            state.set_replayed(0);
        }
    }
}
