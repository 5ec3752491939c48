//! Delays the next pull after NATS has refused a write for a lasting reason, such as a limit or a permission. Each pull
//! costs the link some MiB, so it waits until something has changed that may let the write succeed.
//!
//! rhio cannot see every such change, so a backoff ends the wait too. It is longer on a metered link.

use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::jetstream::account::AccountFacts;
use rhio_nats::sink::{Sink, SinkError, WriteConditions};
use rhio_replication::status::Diagnostic;
use tokio::time::Instant;

use crate::subscriber::error::ApplyError;

const SHORT_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
const MEDIUM_BACKOFF: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(3600));
const LONG_BACKOFF: Backoff = Backoff::new(Duration::from_secs(3600), Duration::from_secs(86_400));
/// An account's usage must fall by more than this many bytes. It changes slightly whenever rhio replaces a record.
const USAGE_TOLERANCE: u64 = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The stream is at one of its limits.
    StreamFull,
    /// A setting or a permission that rhio can read excludes the message.
    Setting,
    /// The account, the server or rhio's state stream is full. Other accounts' usage of the server is not visible.
    StorageFull,
    /// A setting or a permission that rhio cannot read excludes the message.
    HiddenSetting,
}

impl Cause {
    /// `None` if the failure ends by itself. So does that of an oversized message, which is skipped after a few
    /// retries, unless the source is a work queue or an interest stream (`is_from_queue`).
    fn of(error: &ApplyError, sink: &Sink, is_from_queue: bool) -> Option<Self> {
        let ApplyError::Sink(error) = error else {
            return error.is_checkpoint_refused().then_some(Self::StorageFull);
        };
        match error {
            SinkError::Rejected { fault: ServerFault::Full(limit), .. } => match limit {
                Limit::Messages | Limit::Bytes | Limit::PerSubject => Some(Self::StreamFull),
                Limit::Storage => Some(Self::StorageFull),
                Limit::MessageSize => is_from_queue.then_some(Self::Setting),
                Limit::Consumers | Limit::Streams => None,
            },
            SinkError::NotCaptured { .. } => Some(Self::Setting),
            SinkError::Denied(denied) if sink.predicts(denied) => Some(Self::Setting),
            SinkError::Denied(_) => Some(Self::HiddenSetting),
            SinkError::TooLarge { .. } | SinkError::SubjectTooLong(_) => is_from_queue.then_some(Self::HiddenSetting),
            _ => None,
        }
    }

    /// Where the cause's end is visible, a retry helps only if the source has deleted the refused message.
    fn backoff(self, is_metered: bool) -> Backoff {
        match self {
            Self::StreamFull | Self::Setting if is_metered => LONG_BACKOFF,
            Self::StreamFull | Self::Setting => MEDIUM_BACKOFF,
            Self::StorageFull | Self::HiddenSetting if is_metered => MEDIUM_BACKOFF,
            Self::StorageFull | Self::HiddenSetting => SHORT_BACKOFF,
        }
    }
}

#[derive(Debug)]
struct Refusal {
    cause: Cause,
    diagnostic: Diagnostic,
    /// From before the refused write, so that no later change is missed.
    conditions: WriteConditions,
    at: Instant,
}

/// The refusal that ended the last session, if one did.
#[derive(Debug, Default)]
pub struct RefusalBackoff {
    refusal: Option<Box<Refusal>>,
    /// The pulls since the last commit or change of conditions.
    retries: u32,
    /// The account before the last pull, if storage was full.
    account: Option<AccountFacts>,
}

impl RefusalBackoff {
    /// Records why a session ended, if that is a lasting refusal.
    pub fn record(&mut self, error: &ApplyError, sink: &Sink, is_from_queue: bool) {
        self.refusal = Cause::of(error, sink, is_from_queue).map(|cause| {
            let conditions = sink.conditions_at_open();
            Box::new(Refusal { cause, diagnostic: error.into(), conditions, at: Instant::now() })
        });
    }

    /// Permits the next pull, and restarts the backoff.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the last error until conditions change or the backoff ends. `sink` must be newly opened.
    pub async fn check(&mut self, sink: &Sink, is_metered: bool) -> Result<(), ApplyError> {
        let Some(refusal) = &self.refusal else { return Ok(()) };
        let now = sink.conditions_at_open();
        let is_full = matches!(refusal.cause, Cause::StreamFull | Cause::StorageFull);
        let has_changed = now.settings != refusal.conditions.settings
            || is_full && now.removed != refusal.conditions.removed
            || self.has_account_space(sink).await;
        // The first retry is immediate, if it may checkpoint what the refused session has stored or prune the state stream.
        if now.last == refusal.conditions.last && matches!(refusal.cause, Cause::StreamFull | Cause::Setting) {
            self.retries = self.retries.max(1);
        }
        let backoff = refusal.cause.backoff(is_metered);
        let delay = self.retries.checked_sub(1).map_or(Duration::ZERO, |retries| backoff.delay(retries));
        if !has_changed && refusal.at.elapsed() < delay {
            return Err(ApplyError::Refused(refusal.diagnostic.clone()));
        }
        self.account = if refusal.cause == Cause::StorageFull { sink.account().await } else { None };
        self.retries = if has_changed { 0 } else { self.retries.saturating_add(1) };
        self.refusal = None;
        Ok(())
    }

    /// Whether the account has gained space. A user who may not query it does not do so again before the next pull.
    async fn has_account_space(&self, sink: &Sink) -> bool {
        let Some(before) = &self.account else { return false };
        sink.account().await.is_some_and(|now| {
            now.storage.saturating_add(USAGE_TOLERANCE) < before.storage
                || now.reserved_storage < before.reserved_storage
                || now.max_storage != before.max_storage
        })
    }
}
