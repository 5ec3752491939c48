//! The state of a log that is being signed from a source stream, and the decisions about each delivery.
//!
//! For each message the driver calls [`Ingest::arrived`], [`Ingest::gap`] if messages are missing before it, and
//! [`Ingest::admit`]. `now` is milliseconds of a monotonic clock.

use admission::{MessageClass, Rejection};
use losses::{LossHistory, PossibleLosses};
use recovery::RecoveryCause;
use rhio_core::headers::Stamp;
use rhio_core::id::{OpHash, SourceSeq};
use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::losses::LossCheckpoint;
use rhio_core::log::manifest::Manifest;
use rhio_core::log::record::{Position, SourceRecord};
use rhio_core::log::tail::SignedBatch;
use rhio_core::signed::Signatures;
use rhio_core::wire::LogState;

use crate::publisher::signer::Signer;
use crate::queue::lookup::{LogRange, RedeliveryLookup};
use crate::queue::{AckLedger, LogOffset};

pub mod admission;
pub mod losses;
pub mod recovery;

/// How long a poll proves that gaps are losses. The stream's subjects can be edited at any time.
const ATTRIBUTION_TTL_MS: u64 = 100;

/// The source stream and its reader when signing starts.
#[derive(Clone, Copy, Debug)]
pub struct SourceAtStart {
    /// The stream's `Created` time, in nanoseconds since the Unix epoch.
    pub created: u64,
    /// The sequence number of its very first message.
    pub first_ever: SourceSeq,
    /// It had never held a message when it was identified.
    pub is_empty: bool,
    /// A subscription of this node writes to it.
    pub is_destination: bool,
    /// The reader starts after this message.
    pub after: SourceSeq,
    /// See [`gaps::GapCounter::is_complete`].
    pub counts_gaps: bool,
    /// How far it was checked for possible losses.
    pub checkpoint: LossCheckpoint,
    /// When this process started, in milliseconds since the Unix epoch.
    pub process_started: u64,
}

/// Whether a missing sequence number was a message of the publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attribution {
    Unchecked,
    /// A poll at this time has shown that it was.
    Confirmed(u64),
    /// The stream holds other messages too. This is final.
    Mixed,
}

/// Messages that left the stream before they were signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsignedLoss {
    /// How many were not counted before.
    pub count: u64,
    /// They left before the stream's first log began, so they are no loss.
    pub is_history: bool,
}

/// Turns deliveries into operations, acknowledgements and loss counts. `A` is the handle that acknowledges a message.
pub struct Ingest<A> {
    /// Batches and signs what is admitted.
    pub signer: Signer,
    /// Stays empty for a stream that is no queue.
    pub ledger: AckLedger<A>,
    source: SourceAtStart,
    closed: Vec<LogRange>,
    stamp: Stamp,
    attribution: Attribution,
    history: LossHistory,
    possible: PossibleLosses,
}

impl<A> Ingest<A> {
    /// Continues the signer's log, which follows the `closed` ones.
    pub fn new(
        mut signer: Signer,
        ledger: AckLedger<A>,
        closed: &[LogState],
        source: SourceAtStart,
        history: LossHistory,
    ) -> Self {
        let possible =
            PossibleLosses::new(signer.log(), source.checkpoint, source.after, source.first_ever, source.created);
        signer.record_possible_losses(possible.unreported());
        let log = signer.descriptor();
        let stamp = Stamp::new(log.author, &log.incarnation(), OpHash::from_bytes([0; 32]));
        let closed = closed.iter().map(|log| LogRange::new(&log.descriptor, log.through)).collect();
        let attribution = if source.is_destination { Attribution::Mixed } else { Attribution::Unchecked };
        Self { signer, ledger, source, closed, stamp, attribution, history, possible }
    }

    /// Ends signing. Returns the history for the next recovery.
    pub fn finish(mut self) -> LossHistory {
        // A later log that starts over must not count signed messages as lost.
        self.history.count(self.signer.durable().through.seq, 0);
        self.history
    }

    /// Records a message. Returns whether this process reads it for the first time, so that a rejection is to be reported.
    /// Fails when the stream has to be identified again.
    pub fn arrived(&mut self, position: Position) -> Result<bool, RecoveryCause> {
        if std::mem::take(&mut self.source.is_empty) && position.time < self.source.created {
            return Err(RecoveryCause::MirrorFilling);
        }
        self.possible.read(position.seq);
        Ok(self.history.read(position))
    }

    /// Whether [`Self::gap`] needs fresh bounds, passed to [`Self::attribute`].
    pub fn needs_attribution(&self, now: u64) -> bool {
        match self.attribution {
            Attribution::Unchecked => true,
            Attribution::Confirmed(at) => now.saturating_sub(at) >= ATTRIBUTION_TTL_MS,
            Attribution::Mixed => false,
        }
    }

    /// Records whether gaps are losses.
    pub fn attribute(&mut self, bounds: &SourceBounds, now: u64) {
        let is_confirmed = bounds.gaps_are_losses && !self.is_mixed();
        self.attribution = if is_confirmed { Attribution::Confirmed(now) } else { Attribution::Mixed };
    }

    fn is_mixed(&self) -> bool {
        self.attribution == Attribution::Mixed
    }

    /// Records that `count` messages are missing before `next`, whose time is 0 if no message is there yet. Returns what to report.
    pub fn gap(&mut self, next: Position, count: u64) -> Option<UnsignedLoss> {
        if count == 0 || self.is_mixed() || !self.signer.gone_before(next, count) {
            return None;
        }
        let epoch = self.signer.descriptor().epoch;
        let is_untouched = self.signer.durable().head.is_none() && self.signer.is_idle();
        let has_read_nothing = epoch >= self.source.process_started && is_untouched;
        let predates_log = (1..epoch.saturating_mul(1_000_000)).contains(&next.time);
        let is_history = self.closed.is_empty() && (has_read_nothing || predates_log);
        Some(UnsignedLoss { count: self.history.count(next.seq, count), is_history })
    }

    /// Queues a message for signing, or passes over it. Returns a rejection unless the message is a redelivery.
    pub fn admit(
        &mut self,
        position: Position,
        content: MessageClass,
        ack: Option<A>,
        signatures: Signatures,
        now: u64,
    ) -> Option<Rejection> {
        let rejection = match content.admit(position, signatures, &self.stamp) {
            Ok(Some(record)) => {
                if let Some(ack) = ack {
                    self.ledger.delivered(position, record.subject(), ack);
                }
                self.signer.deliver(SourceRecord { position, record });
                return None;
            }
            Ok(None) => {
                self.attribution = Attribution::Mixed;
                None
            }
            Err(rejection) => Some(rejection),
        };
        if let Some(ack) = ack {
            self.ledger.passed(position.seq, ack, now);
        }
        let is_new = self.signer.pass(position, rejection.is_some());
        rejection.filter(|_| is_new)
    }

    /// Records that the state stream has stored the operation that was signed last. It may be sent now.
    pub fn stored(&mut self) -> Option<SignedBatch> {
        let batch = self.signer.appended()?;
        let losses = batch.operation.body().manifest().map(Manifest::losses).unwrap_or_default();
        self.possible.reported(&mut self.history, losses.unclear);
        let offset = LogOffset { epoch: self.signer.descriptor().epoch, operation: batch.operation.seq() };
        self.ledger.signed(batch.operation.records().iter().map(|entry| entry.position), offset);
        Some(batch)
    }

    /// The lookup for messages that were delivered after the logs had reached them, if there are any.
    pub fn lookup(&self) -> Option<RedeliveryLookup> {
        let tail = self.signer.durable();
        let messages: Vec<_> = self.ledger.unsigned(tail.through.seq.max(self.source.after)).collect();
        (!messages.is_empty()).then(|| {
            let live = tail.head.map(|_| LogRange::new(self.signer.descriptor(), tail.through));
            RedeliveryLookup { messages, logs: self.closed.iter().copied().chain(live).collect() }
        })
    }

    /// Takes a periodic poll, made at `unix_nanos`. Returns how many more messages may be lost. `has_backlog`: the reader has
    /// messages pending.
    pub fn polled(&mut self, bounds: &SourceBounds, has_backlog: bool, unix_nanos: u64) -> u64 {
        self.ledger.truncate(bounds.first);
        let is_counted = bounds.gaps_are_losses && !self.is_mixed() && self.source.counts_gaps;
        // Where rhio writes, it also deletes messages that are out of order.
        let bounds = SourceBounds { holes: if self.is_mixed() { 0 } else { bounds.holes }, ..*bounds };
        let is_idle = self.signer.is_idle() && !has_backlog;
        let (count, new) = self.possible.poll(&mut self.history, &bounds, is_idle, is_counted, unix_nanos);
        self.signer.record_possible_losses(count);
        new
    }

    /// Whether a gap before the stream's first message counts now. No later message may come to reveal it.
    pub fn counts_head_gap(&self, bounds: &SourceBounds) -> bool {
        bounds.gaps_are_losses && !self.is_mixed() && self.signer.is_idle()
    }

    /// Whether the loss checkpoint must be stored without waiting for the periodic one.
    pub fn is_checkpoint_stale(&self) -> bool {
        self.possible.is_checkpoint_stale()
    }

    /// The loss checkpoint for the next process, if it has changed.
    pub fn take_checkpoint(&mut self) -> Option<LossCheckpoint> {
        self.possible.take_checkpoint()
    }
}
