//! Finds the head of a key's log in a stream. A publisher needs that if it has no signing state, has lost its
//! connection, or was killed with messages in flight.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::log::operation::Head;
use rhio_core::settings::nats::Nats;
use rhio_core::signed;
use rhio_core::signed::{Forked, Proof};
use rhio_key::memory::Ends;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::sender::{CapturingStream, Sender};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use crate::inspection::Reader;

/// The timeout for a search. After it, the search uses what it has found so far.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of sequences in the first window, at the end of the stream.
const FIRST_WINDOW: u64 = 256;
/// Messages of a lost connection may still reach the stream. They count as arrived once two polls at this interval
/// agree.
const SETTLE_INTERVAL: Duration = Duration::from_millis(300);
const MAX_SETTLE_POLLS: usize = 10;

/// The head of a log cannot be read from the stream, for this reason.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("failed to read the last signed message from the stream: {0}")]
pub struct LookError(pub String);

impl LookError {
    pub(crate) fn of(error: impl ToString) -> Self {
        Self(error.to_string())
    }
}

/// A search for one signer's log on one subject.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    pub settings: &'a Nats,
    /// The signer.
    pub me: PublicKey,
    /// The stream that captures the subject.
    pub stream: &'a CapturingStream,
    pub subject: &'a str,
}

/// The result of a search; `Forked` if two processes have signed with the key.
type Found<T> = Result<Result<T, Forked>, LookError>;

impl Search<'_> {
    /// The head from which a new process continues. `is_new` means that the key has signed nothing yet.
    pub async fn resume_at_start(
        &self,
        sender: &mut Sender,
        persisted: Option<Head>,
        is_new: bool,
    ) -> Found<Option<Head>> {
        let Some((end, own)) = self.newest(sender).await? else { return Ok(Ok(persisted)) };
        let is_unclear = match (&own, persisted) {
            // The last message may be another publisher's.
            (None, None) => !is_new,
            // Every message after the persisted head must link to it.
            (Some(own), Some(persisted)) => own.head.seq > persisted.seq.next(),
            _ => false,
        };
        if !is_unclear {
            return Ok(signed::resume_head(persisted, own.as_ref()));
        }
        let mut best = own;
        let mut forked = None;
        let search = self.scan_backwards(end, |proof| {
            forked = forked.or(signed::resume_head(persisted, Some(&proof)).err());
            best = best.into_iter().chain([proof]).max_by_key(|proof| proof.head.seq);
            persisted.is_none_or(|persisted| proof.head.seq <= persisted.seq.next())
        });
        timeout(SEARCH_TIMEOUT, search).await.unwrap_or(Ok(()))?;
        Ok(forked.map_or_else(|| signed::resume_head(persisted, best.as_ref()), Err))
    }

    /// The head from which to continue if the outcome of the last messages is unknown.
    pub async fn settle(&self, sender: &mut Sender, ends: Ends) -> Found<Option<Head>> {
        if !self.stream.has_limits_retention {
            // They may have been stored and consumed already.
            return Ok(Ok(ends.head));
        }
        let search = async {
            let mut found = self.last(sender).await?;
            for _ in 0..MAX_SETTLE_POLLS {
                sleep(SETTLE_INTERVAL).await;
                let again = self.last(sender).await?;
                if again == std::mem::replace(&mut found, again) {
                    break;
                }
            }
            Ok(signed::head_after_loss(ends.taken, ends.head, found.as_ref()))
        };
        timeout(SEARCH_TIMEOUT, search).await.unwrap_or(Ok(Ok(ends.head)))
    }

    /// The sequence of the stream's last message on the subject, with its proof if it belongs to this log.
    pub async fn newest(&self, sender: &mut Sender) -> Result<Option<(u64, Option<Proof>)>, LookError> {
        let last = sender.last(&self.stream.name, self.subject).await.map_err(LookError::of)?;
        Ok(last.map(|last| (last.seq, signed::verify_header(self.me, self.subject.as_bytes(), &last.headers))))
    }

    /// The last message of the log that the stream holds.
    async fn last(&self, sender: &mut Sender) -> Result<Option<Proof>, LookError> {
        let Some((end, mut own)) = self.newest(sender).await? else { return Ok(None) };
        if own.is_none() {
            self.scan_backwards(end, |proof| own.replace(proof).is_none()).await?;
        }
        Ok(own)
    }

    /// Visits the log's messages up to a stream sequence, in growing windows from newest to oldest, each in stream
    /// order. It stops after the window in which `visit` returns `true`.
    async fn scan_backwards(&self, mut until: u64, mut visit: impl FnMut(Proof) -> bool) -> Result<(), LookError> {
        let client = connect(self.settings, "client", ConnectSettings::default()).await.map_err(LookError::of)?;
        let mut window = FIRST_WINDOW;
        loop {
            let from = until.saturating_sub(window).max(1);
            let mut is_enough = from == 1;
            let reader = Reader::open(&client, self.settings, &self.stream.name, self.subject, from, true).await;
            let mut reader = reader.map_err(LookError::of)?;
            while let Some(found) = reader.next().await.map_err(LookError::of)?.filter(|found| found.seq <= until) {
                let own = signed::verify_header(self.me, self.subject.as_bytes(), &found.headers);
                is_enough |= own.is_some_and(&mut visit);
            }
            if is_enough {
                return Ok(());
            }
            (until, window) = (from - 1, window.saturating_mul(16));
        }
    }
}
