//! Finds out where a key's log ends, for a publisher that does not know it for certain: it has no memory of the log, has lost
//! its connection, or was killed while messages were under way.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::log::operation::Head;
use rhio_core::messages::signed::{self, Forked, Proof};
use rhio_core::settings::nats::Nats;
use rhio_key::memory::Ends;
use rhio_nats::connect::{ConnectSettings, connect};
use rhio_nats::sender::{Captor, Sender};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use crate::reading::Reader;

/// How long a stream may be looked through. When that is not enough, what was found until then must do.
const LOOK: Duration = Duration::from_secs(20);
/// Positions of the stream that are looked at first, from its end.
const FIRST: u64 = 256;
/// What a lost connection has left behind may still be on its way into the stream: it has arrived when two looks with this
/// pause between them find the same.
const REST: Duration = Duration::from_millis(300);
/// Looks at most.
const LOOKS: usize = 10;

/// The end of a log can't be found, for this reason.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("failed to read the last signed message from the stream: {0}")]
pub struct LookError(pub String);

impl LookError {
    pub(crate) fn of(error: impl ToString) -> Self {
        Self(error.to_string())
    }
}

/// Whose log, and where it is.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    /// How to reach NATS.
    pub settings: &'a Nats,
    /// The signer.
    pub me: PublicKey,
    /// The stream that captures the subject.
    pub stream: &'a Captor,
    /// The subject.
    pub subject: &'a str,
}

/// What was found of a log, or that there are two.
type Found<T> = Result<Result<T, Forked>, LookError>;

impl Search<'_> {
    /// Where the log goes on for a program that has just started. `is_new`: the key has signed nothing yet.
    pub async fn begin(&self, sender: &mut Sender, noted: Option<Head>, is_new: bool) -> Found<Option<Head>> {
        let Some((end, own)) = self.newest(sender).await? else { return Ok(Ok(noted)) };
        let is_unclear = match (&own, noted) {
            // Others may publish there, too.
            (None, None) => !is_new,
            // All that is behind what was noted must follow it.
            (Some(own), Some(noted)) => own.head.seq > noted.seq.next(),
            _ => false,
        };
        if !is_unclear {
            return Ok(signed::resume_head(noted, own.as_ref()));
        }
        let (mut best, mut forked) = (own, None);
        let looking = self.look_back(end, |proof| {
            forked = forked.or(signed::resume_head(noted, Some(&proof)).err());
            best = best.into_iter().chain([proof]).max_by_key(|proof| proof.head.seq);
            noted.is_none_or(|noted| proof.head.seq <= noted.seq.next())
        });
        timeout(LOOK, looking).await.unwrap_or(Ok(()))?;
        Ok(forked.map_or_else(|| signed::resume_head(noted, best.as_ref()), Err))
    }

    /// Where the log goes on when it is not known what became of its last messages.
    pub async fn settle(&self, sender: &mut Sender, ends: Ends) -> Found<Option<Head>> {
        if !self.stream.keeps {
            // They may have been there, and be consumed.
            return Ok(Ok(ends.head));
        }
        let looking = async {
            let mut found = self.last(sender).await?;
            for _ in 0..LOOKS {
                sleep(REST).await;
                let again = self.last(sender).await?;
                if again == std::mem::replace(&mut found, again) {
                    break;
                }
            }
            Ok(signed::head_after_loss(ends.taken, ends.head, found.as_ref()))
        };
        timeout(LOOK, looking).await.unwrap_or(Ok(Ok(ends.head)))
    }

    /// Where the stream's last message under the subject is, and what it says when it is one of the log.
    pub async fn newest(&self, sender: &mut Sender) -> Result<Option<(u64, Option<Proof>)>, LookError> {
        let last = sender.last(&self.stream.name, self.subject).await.map_err(LookError::of)?;
        Ok(last.map(|last| (last.seq, signed::verify_header(self.me, self.subject.as_bytes(), &last.headers))))
    }

    /// The last message of the log that the stream holds.
    async fn last(&self, sender: &mut Sender) -> Result<Option<Proof>, LookError> {
        let Some((end, mut own)) = self.newest(sender).await? else { return Ok(None) };
        if own.is_none() {
            self.look_back(end, |proof| own.replace(proof).is_none()).await?;
        }
        Ok(own)
    }

    /// Tells of the log's messages up to a place of the stream: the newest part of it first, each part in the stream's order.
    /// The part is the last one in which `tell` says once that this is enough.
    async fn look_back(&self, mut until: u64, mut tell: impl FnMut(Proof) -> bool) -> Result<(), LookError> {
        let client = connect(self.settings, "client", ConnectSettings::default()).await.map_err(LookError::of)?;
        let mut reach = FIRST;
        loop {
            let from = until.saturating_sub(reach).max(1);
            let mut is_enough = from == 1;
            let reader = Reader::open(&client, self.settings, &self.stream.name, self.subject, from, true).await;
            let mut reader = reader.map_err(LookError::of)?;
            while let Some(found) = reader.next().await.map_err(LookError::of)?.filter(|found| found.seq <= until) {
                let own = signed::verify_header(self.me, self.subject.as_bytes(), &found.headers);
                is_enough |= own.is_some_and(&mut tell);
            }
            if is_enough {
                return Ok(());
            }
            (until, reach) = (from - 1, reach.saturating_mul(16));
        }
    }
}
