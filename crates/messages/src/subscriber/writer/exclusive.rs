//! A session's access to a destination stream that only rhio should write (`exclusive`). Writers take turns under a
//! lock, and first store an [intent](rhio_messages_proto::subscriber::intent), which assigns the next sequences to
//! their messages. After a failed write, the stream's last sequence then shows how many were stored, even if consumers
//! have removed them. `Evidence` says, for each sequence after the intent's `base`, whether the intended message or
//! another client's took it.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::subscriber::intent;
use rhio_messages_proto::subscriber::intent::{Evidence, Intent, Origin, Resolution, Stored};
use rhio_nats::sink::{Sink, SinkError};
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::intent_log::{IntentLog, Turn};
use crate::subscriber::error::{ApplyError, SETTLE_DELAY};
use crate::{Context, Subscription};

/// How long a session waits for the stream's other writers.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// After this long without a write, the stream is checked for foreign writes first.
const MAX_END_AGE: Duration = Duration::from_secs(1);
/// How many messages past an intent's end are inspected.
const MAX_SURPLUS: u64 = 1024;

pub struct Exclusive {
    log: Arc<IntentLog>,
    origin: Origin,
    filter: Filter,
    /// A lock held by the session's connection. Its release shows a successor that the server has read all its writes.
    claim: String,
    status: EntryStatus,
    /// What earlier sessions have stored and not committed.
    pub stored: Stored,
}

impl Exclusive {
    /// Recovers the stream's uncommitted writes. Unless the subscription is exclusive, it deletes any stored intents
    /// and returns `None`. `destination` is the stream's id, which changes when the stream is re-created.
    pub async fn open(
        cx: &Context,
        subscription: &Subscription,
        log: &LogDescriptor,
        destination: u64,
        sink: &mut Sink,
    ) -> Result<Option<Arc<Self>>, ApplyError> {
        let intent_log = cx.intent_logs.get(&cx.state, &subscription.stream, destination);
        if !subscription.writes.exclusive {
            intent_log.clear(&mut *lock(&intent_log).await?).await?;
            return Ok(None);
        }
        let filter = subscription.local_filter_of(log);
        let (source, local) = subscription.subjects.prefixes();
        let mapping = (source.to_owned(), local.to_owned());
        let mut this = Self {
            log: intent_log,
            origin: Origin { incarnation: log.incarnation(), mapping, filter: filter.to_string() },
            filter,
            claim: sink.claim_unique().await?,
            status: subscription.status.clone(),
            stored: Stored::default(),
        };
        this.recover(&mut *lock(&this.log).await?, sink).await?;
        this.stored = this.log.intents.lock().stored(&this.origin);
        Ok(Some(Arc::new(this)))
    }

    /// Waits for the turn to write, and returns it with the stream's last sequence. `turn.end` caches that sequence. It
    /// is cleared until the write's outcome is known, so that the next turn recovers a write that was interrupted.
    pub async fn turn(&self, sink: &mut Sink) -> Result<(OwnedMutexGuard<Turn>, LocalSeq), ApplyError> {
        let mut turn = lock(&self.log).await?;
        let end = match turn.end {
            Some((end, seen)) if seen.elapsed() < MAX_END_AGE || sink.last_seq().await? == end => end,
            _ => Box::pin(self.recover(&mut turn, sink)).await?,
        };
        turn.end = None;
        Ok((turn, end))
    }

    /// Durably assigns the sequences after `base` to these messages. On failure, closes the intent with none stored.
    pub async fn begin(
        &self,
        turn: &mut Turn,
        sink: &Sink,
        base: LocalSeq,
        positions: &[Position],
    ) -> Result<(), ApplyError> {
        turn.end = None;
        self.log.intents.lock().begin(&self.origin, &self.claim, base, positions);
        if let Err(error) = self.store_intent(turn, sink, base).await {
            self.log.intents.lock().resolve(base, &[]);
            return Err(error);
        }
        failpoint::hit("intent-stored");
        Ok(())
    }

    async fn store_intent(&self, turn: &mut Turn, sink: &Sink, base: LocalSeq) -> Result<(), ApplyError> {
        self.log.store(turn).await?;
        // A replacement of a stream that was never written would accept this write too, so the intent is also stored
        // where a session on the replacement finds it.
        if base < sink.configured_first_seq() {
            Box::pin(self.log.store_first_intent(turn)).await?;
            // Another subscription may already have opened a new stream, and would not see this intent.
            if Box::pin(sink.is_replaced()).await? {
                return Err(ApplyError::DestinationChanged);
            }
        }
        Ok(())
    }

    /// Closes an intent whose messages are all acknowledged. The next intent stores that.
    pub fn complete(&self, turn: &mut Turn, end: LocalSeq) {
        self.log.intents.lock().resolve(end, &[]);
        turn.end = Some((end, Instant::now()));
    }

    /// Closes the open intent, if any, from the replies in `evidence` and the stream's contents. Nothing may be in flight.
    pub async fn resolve(
        &self,
        turn: &mut Turn,
        sink: &Sink,
        end: LocalSeq,
        mut evidence: Vec<Evidence>,
    ) -> Result<Resolution, ApplyError> {
        if sink.is_replaced().await? {
            return Err(ApplyError::DestinationChanged);
        }
        if let Some(intent) = self.open_intent() {
            inspect(sink, &intent, end, &mut evidence).await?;
        }
        let has_grown = turn.end.replace((end, Instant::now())).is_some_and(|(known, _)| end > known);
        if has_grown || self.log.intents.lock().clone().resolve(end, &evidence).has_foreign_writes {
            let message = "another client has written to the exclusive destination stream";
            self.status.report_error(&Diagnostic::new(ErrorCode::StreamNotExclusive, message));
            turn.record_foreign_write();
        }
        // If foreign writes are regular, a consumed message may have been one. A duplicate is better than a loss.
        if turn.is_shared() {
            intent::distrust_unknown(&mut evidence);
        }
        let resolution = self.log.intents.lock().resolve(end, &evidence);
        Box::pin(self.log.drop_first_intent(turn)).await?;
        Ok(resolution)
    }

    /// Stores the last intent's outcome, unless that is stored already.
    pub async fn store_outcome(&self, turn: &mut Turn) -> Result<(), ApplyError> {
        Ok(self.log.store_outcome(turn).await?)
    }

    /// Forgets the messages that a checkpoint covers.
    pub fn committed(&self, through: SourceSeq) {
        self.log.intents.lock().committed(&self.origin, through);
    }

    fn open_intent(&self) -> Option<Intent> {
        self.log.intents.lock().open().cloned()
    }

    /// Waits until an interrupted write has stopped arriving, resolves it, and returns the stream's last sequence.
    async fn recover(&self, turn: &mut Turn, sink: &mut Sink) -> Result<LocalSeq, ApplyError> {
        let is_foreign = self.log.load(turn).await?;
        let mut end = sink.last_seq().await?;
        if let Some(intent) = self.open_intent().filter(|intent| end < intent.end()) {
            if intent.claim != self.claim {
                sink.wait_for_release(&intent.claim).await?;
            }
            let mut previous = None;
            while previous != Some(end) && end < intent.end() {
                sleep(SETTLE_DELAY).await;
                sink.drain_ingest_queue(&self.filter).await?;
                previous = Some(std::mem::replace(&mut end, sink.last_seq().await?));
            }
        }
        // An end below `reach`, the last sequence of any uncommitted write, makes messages count as not stored. So it
        // must not come from a deposed leader.
        let reach = self.log.intents.lock().reach();
        if end < reach {
            end = sink.confirmed_last_seq().await?;
        }
        self.resolve(turn, sink, end, Vec::new()).await?;
        Box::pin(self.forget_overwritten(sink)).await?;
        if is_foreign {
            // Another process wrote the intent. Unless its outcome is stored, the next process would adopt it too, and
            // count the same foreign write again.
            self.store_outcome(turn).await?;
        }
        Ok(end)
    }

    /// Forgets uncommitted writes that the stream has lost, although it is as long as before: another client's messages
    /// have reused their sequences. No intent may be open.
    async fn forget_overwritten(&self, sink: &Sink) -> Result<(), SinkError> {
        loop {
            let reach = self.log.intents.lock().reach();
            let Some(before) = reach.0.checked_sub(1) else { return Ok(()) };
            let Some(message) = sink.message(reach).await? else { return Ok(()) };
            if self.log.intents.lock().is_last_write(headers::get(&message.headers, headers::SOURCE)) {
                return Ok(());
            }
            self.log.intents.lock().resolve(LocalSeq(before), &[]);
        }
    }
}

async fn lock(log: &IntentLog) -> Result<OwnedMutexGuard<Turn>, ApplyError> {
    timeout(TURN_TIMEOUT, Arc::clone(&log.turn).lock_owned()).await.map_err(|_| ApplyError::Unacknowledged)
}

/// Adds the evidence of the messages that the stream still holds.
async fn inspect(sink: &Sink, intent: &Intent, end: LocalSeq, evidence: &mut Vec<Evidence>) -> Result<(), SinkError> {
    let (Ok(all), Ok(filter)) = (Filter::parse(">"), Filter::parse(&intent.origin.filter)) else { return Ok(()) };
    let seqs: Vec<_> = intent.seqs().collect();
    let acked = evidence.iter().take_while(|evidence| **evidence == Evidence::Intended).count();
    let last = end.min(LocalSeq(intent.end().0 + MAX_SURPLUS));
    let mut walk = sink.read_headers(&all, LocalSeq(intent.base.0 + acked as u64 + 1), last);
    while let Some(message) = Box::pin(walk.next()).await? {
        let Ok(index) = usize::try_from(message.seq.saturating_sub(intent.base.0 + 1)) else { break };
        let source = headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source);
        let is_intended = filter.matches(&message.subject)
            && source.is_some_and(|(incarnation, position)| {
                incarnation == intent.origin.incarnation.as_bytes() && seqs.get(index) == Some(&position.seq)
            });
        evidence.resize(evidence.len().max(index + 1), Evidence::Unknown);
        if let Some(slot) = evidence.get_mut(index) {
            *slot = if is_intended { Evidence::Intended } else { Evidence::Foreign };
        }
    }
    Ok(())
}
