//! A subscription to messages: what it is about, and what its tasks share.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rhio_core::apply::Pieces;
use rhio_core::apply::window::Window;
use rhio_core::id::{LocalSeq, LogId, PublicKey};
use rhio_core::policy::Readers;
use rhio_core::record::Position;
use rhio_core::subject::Filter;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::sink::{Filling, Overlap, Sink, SinkError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use crate::replication::readership::Readership;
use crate::replication::replica::LogReplicas;
use crate::runtime::supervisor::Supervised;
use crate::settings::Missing;
use crate::status::{EntryStatus, Lag};

/// So long after a message was forbidden the next one may be. It is tried again much more often.
const FORBIDDEN: Duration = Duration::from_secs(60);
/// How long nothing is written after a record has become another one: each attempt leaves one behind.
const MAPPED: Duration = Duration::from_secs(300);

/// How long nothing is pulled for a stream that stays as full as it was: each attempt costs the link some MiB.
const FULL: Duration = Duration::from_secs(120);

/// How long a message that is too large here holds up those behind it. Meanwhile an operator, or another server of the cluster,
/// may let it in.
const TOO_LARGE: Duration = Duration::from_secs(15);

/// How long a holder may say to have more and bring nothing that can be committed, while others can be asked.
const PATIENCE: Duration = Duration::from_secs(60);

/// The same, as tests may set it.
fn patience() -> Duration {
    failpoint::setting("RHIO_TEST_HOLDER_SECONDS").map_or(PATIENCE, Duration::from_secs)
}

/// A subject, and what the local account makes of it.
pub type Mapped = (String, String);

/// The local stream had no room.
#[derive(Debug)]
struct NoRoom {
    filling: Filling,
    fault: ServerFault,
    reason: String,
    at: Instant,
}

/// One subscription.
#[derive(Debug)]
pub struct Subscription {
    /// The subjects that are wanted.
    pub filter: Filter,
    /// The local stream that captures them.
    pub stream: String,
    /// Whose they are.
    pub author: PublicKey,
    /// What an operator sees of it.
    pub status: EntryStatus,
    /// Ends its task.
    pub stop: CancellationToken,
    /// What it holds of the author's logs.
    pub held: LogReplicas,
    /// Who reads them from here. Whether somebody may, the author's charters say.
    pub readership: Readership,
    /// Who feeds it now.
    provider: Mutex<Option<PublicKey>>,
    /// What nobody has counts as lost.
    skips_missing: AtomicBool,
    lags: Mutex<HashMap<LogId, Lag>>,
    /// Somebody else writes to the local stream too.
    shared: AtomicBool,
    /// Records that a local stream acknowledged before it refused one, and that no commit covers: once they are consumed
    /// or purged, nothing else tells of them.
    written: Mutex<HashMap<LogId, (String, Position)>>,
    /// The last record of each publication that was left out because NATS does not take it.
    left_out: Mutex<HashMap<Filter, Position>>,
    /// How many records may wait for the local stream's answer.
    window: Mutex<Window>,
    /// The most that a message may have here, as far as one had more, and since when; and when the last one was stored at the
    /// author for which a new connection was made to see whether more is allowed.
    too_large: Mutex<Option<(usize, Instant, u64)>>,
    /// The same for subjects, of which nobody says how long they may be.
    too_long: Mutex<Option<(usize, Instant, u64)>>,
    /// When the local NATS last forbade a message.
    forbidden: Mutex<Option<Instant>>,
    /// What became of a record that was written last, when that was another one, and when.
    mapped: Mutex<Option<(Mapped, Instant)>>,
    full: Mutex<Option<NoRoom>>,
    /// The second stream that stopped the writing of a log.
    overlaps: Mutex<HashMap<LogId, Overlap>>,
    /// The sequence of a committed message that a restore has replaced, until recovery has stepped back before it.
    overwritten: Mutex<HashMap<LogId, LocalSeq>>,
    /// What holders have given of operations that none of them has whole.
    pieces: Mutex<HashMap<LogId, Pieces>>,
    /// How long the next holder of a log may bring nothing, where the last one did.
    patience: Mutex<HashMap<LogId, Duration>>,
    begun: Instant,
}

impl Subscription {
    /// A subscription that has not begun.
    pub fn new(filter: Filter, stream: String, author: PublicKey, stop: CancellationToken) -> Self {
        let id = format!("subscription:subject:{filter}:{stream}:{}", author.short());
        let span =
            error_span!(parent: None, "subscription", subscription = %id, %stream, subject = %filter, peer = %author);
        let name = format!("subscription to '{filter}' from {} into stream '{stream}'", author.short());
        let status = EntryStatus::new(id, name, span);
        Self {
            filter,
            stream,
            author,
            status,
            stop,
            held: LogReplicas::default(),
            readership: Readership::new(Readers::Listed(BTreeSet::new())),
            provider: Mutex::default(),
            skips_missing: AtomicBool::new(false),
            lags: Mutex::default(),
            shared: AtomicBool::new(false),
            written: Mutex::default(),
            left_out: Mutex::default(),
            window: Mutex::default(),
            too_large: Mutex::default(),
            too_long: Mutex::default(),
            forbidden: Mutex::default(),
            mapped: Mutex::default(),
            full: Mutex::default(),
            overlaps: Mutex::default(),
            overwritten: Mutex::default(),
            pieces: Mutex::default(),
            patience: Mutex::default(),
            begun: Instant::now(),
        }
    }

    /// Changes what becomes of it when nobody has what comes next.
    pub fn set_missing(&self, missing: Missing) {
        self.skips_missing.store(missing == Missing::Skip, Ordering::Relaxed);
    }

    /// Whether what nobody has who can be asked counts as lost.
    pub fn skips_missing(&self) -> bool {
        self.skips_missing.load(Ordering::Relaxed)
    }

    /// Notes who feeds it from now on.
    pub fn set_provider(&self, provider: Option<PublicKey>) {
        *self.provider.lock().unwrap_or_else(PoisonError::into_inner) = provider;
    }

    /// Who feeds it: the author, or a holder of its logs. `None` while nobody does.
    pub fn provider(&self) -> Option<PublicKey> {
        *self.provider.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers how far the local stream has acknowledged a log's records. `stream` names its life and the server that
    /// keeps it: one that was started anew may have forgotten them.
    pub fn note_written(&self, log: LogId, stream: String, through: Position) {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).insert(log, (stream, through));
    }

    /// What [`Subscription::note_written`] said about this stream.
    pub fn written(&self, log: LogId, stream: &str) -> Option<Position> {
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.get(&log).filter(|(noted, _)| noted == stream).map(|(_, through)| *through)
    }

    /// Keeps what a holder has given of operations that it does not have whole, for when another one has the rest.
    pub fn keep_pieces(&self, log: LogId, pieces: Pieces) {
        if !pieces.is_empty() {
            self.pieces.lock().unwrap_or_else(PoisonError::into_inner).insert(log, pieces);
        }
    }

    /// What [`Subscription::keep_pieces`] kept of a log.
    pub fn take_pieces(&self, log: LogId) -> Pieces {
        self.pieces.lock().unwrap_or_else(PoisonError::into_inner).remove(&log).unwrap_or_default()
    }

    /// Something of a log that a holder brought is committed.
    pub fn note_fed(&self, log: LogId) {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner).remove(&log);
    }

    /// Whether a holder that says to have more has brought nothing for too long. Whoever is asked then may take twice as long:
    /// what is large comes slowly over a thin link, and must get through in the end.
    pub fn loses_patience(&self, log: LogId, waited: Duration) -> bool {
        let mut logs = self.patience.lock().unwrap_or_else(PoisonError::into_inner);
        let patience = logs.entry(log).or_insert_with(patience);
        let is_over = waited > *patience;
        if is_over {
            *patience = patience.saturating_mul(2);
        }
        is_over
    }

    /// Whether a message of the author's that is larger than `max` bytes, the most that is allowed here, is waited for no longer.
    /// A server that has allowed more since says so to new connections only: unless this one `is_new`, it has to end once.
    pub fn gives_up_above(&self, max: usize, position: Position, is_new: bool) -> bool {
        Self::gives_up(&self.too_large, max, position, is_new)
    }

    /// The same for a message whose subject is too long here.
    pub fn gives_up_on_subject(&self, position: Position, is_new: bool) -> bool {
        Self::gives_up(&self.too_long, 0, position, is_new)
    }

    fn gives_up(refused: &Mutex<Option<(usize, Instant, u64)>>, max: usize, position: Position, is_new: bool) -> bool {
        let patience = failpoint::setting("RHIO_TEST_TOO_LARGE_SECONDS").map_or(TOO_LARGE, Duration::from_secs);
        let mut refused = refused.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *refused {
            Some((most, _, asked)) if max <= *most && !is_new && position.time > *asked => {
                *asked = position.time;
                false
            }
            Some((most, since, _)) if max <= *most => since.elapsed() >= patience,
            // Servers of a cluster may allow different sizes. That one allows more than any before is news.
            _ => {
                *refused = Some((max, Instant::now(), 0));
                patience.is_zero()
            }
        }
    }

    /// Notes that a record of a publication is left out. Returns whether it is for the first time: what is sent again is looked at
    /// again.
    pub fn leaves_out(&self, publication: &Filter, position: Position) -> bool {
        let mut left_out = self.left_out.lock().unwrap_or_else(PoisonError::into_inner);
        let last = left_out.entry(publication.clone()).or_default();
        let is_new = (position.time, position.seq) > (last.time, last.seq);
        if is_new {
            *last = position;
        }
        is_new
    }

    /// Whether somebody else writes to the local stream too, so that its sequence numbers tell nothing.
    pub fn is_shared(&self) -> bool {
        self.shared.load(Ordering::Relaxed)
    }

    /// Notes that somebody else does.
    pub fn set_shared(&self) {
        self.shared.store(true, Ordering::Relaxed);
    }

    /// How many records more may be sent to the local stream, when so many wait for its answers.
    pub fn room(&self, waiting: u64) -> u64 {
        let room = self.with_window(|window, now| window.room(waiting, now));
        if self.is_forbidden() { room.min(1_u64.saturating_sub(waiting)) } else { room }
    }

    /// Whether the local stream has lately dropped records and taken those behind them, so that each record needs an answer.
    pub fn is_limited(&self) -> bool {
        self.is_forbidden() || self.with_window(|window, _| window.is_limited())
    }

    /// Notes that the local NATS forbade a message. It may have taken those behind it.
    pub fn note_forbidden(&self) {
        *self.forbidden.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether the local NATS has lately forbidden a message. From then on nothing is sent before it is known what became of
    /// the record before, and what was taken behind that message stays where it is.
    pub fn is_forbidden(&self) -> bool {
        let forbidden = self.forbidden.lock().unwrap_or_else(PoisonError::into_inner);
        forbidden.is_some_and(|at| at.elapsed() < FORBIDDEN)
    }

    /// The local account makes other subjects of the author's.
    pub fn note_mapped(&self, mapped: Mapped) {
        *self.mapped.lock().unwrap_or_else(PoisonError::into_inner) = Some((mapped, Instant::now()));
    }

    /// Whether it has lately done so.
    pub fn mapped(&self) -> Option<Mapped> {
        let mapped = self.mapped.lock().unwrap_or_else(PoisonError::into_inner);
        mapped.as_ref().filter(|(_, at)| at.elapsed() < MAPPED).map(|(mapped, _)| mapped.clone())
    }

    /// The second stream that stopped the writing of a log, as long as it may still capture the records.
    pub fn overlap(&self, log: LogId) -> Option<Overlap> {
        self.overlaps.lock().unwrap_or_else(PoisonError::into_inner).get(&log).cloned()
    }

    /// Notes that stream, or that there is none any more.
    pub fn set_overlap(&self, log: LogId, overlap: Option<Overlap>) {
        let mut overlaps = self.overlaps.lock().unwrap_or_else(PoisonError::into_inner);
        match overlap {
            Some(overlap) => overlaps.insert(log, overlap),
            None => overlaps.remove(&log),
        };
    }

    /// The sequence of a log's committed message that a restore has replaced.
    pub fn overwritten(&self, log: LogId) -> Option<LocalSeq> {
        self.overwritten.lock().unwrap_or_else(PoisonError::into_inner).get(&log).copied()
    }

    /// Records that sequence, or that recovery has stepped back before it.
    pub fn set_overwritten(&self, log: LogId, local: Option<LocalSeq>) {
        let mut overwritten = self.overwritten.lock().unwrap_or_else(PoisonError::into_inner);
        match local {
            Some(local) => overwritten.insert(log, local),
            None => overwritten.remove(&log),
        };
    }

    /// Takes note when a refusal was for want of room in the stream.
    pub fn note_full(&self, sink: &Sink, fault: ServerFault, reason: &str) {
        if matches!(fault, ServerFault::Full(Limit::Messages | Limit::Bytes | Limit::PerSubject)) {
            let full = NoRoom { filling: sink.filling(), fault, reason: reason.to_owned(), at: Instant::now() };
            *self.full.lock().unwrap_or_else(PoisonError::into_inner) = Some(full);
        }
    }

    /// The same refusal, when nothing about the stream has changed since.
    pub fn still_full(&self, sink: &Sink) -> Option<SinkError> {
        let full = self.full.lock().unwrap_or_else(PoisonError::into_inner);
        let full = full.as_ref().filter(|full| full.at.elapsed() < FULL && full.filling == sink.filling())?;
        Some(SinkError::Refused { stream: self.stream.clone(), fault: full.fault, reason: full.reason.clone() })
    }

    /// The local stream dropped some of the records that waited for its answers. Returns how many may wait from now on.
    pub fn overrun(&self, waiting: u64) -> u64 {
        self.with_window(|window, now| {
            window.overrun(waiting, now);
            window.limit().unwrap_or(u64::MAX)
        })
    }

    fn with_window<T>(&self, look: impl FnOnce(&mut Window, u64) -> T) -> T {
        let now = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        look(&mut self.window.lock().unwrap_or_else(PoisonError::into_inner), now)
    }

    /// Notes how far one log is behind; the subscription's lag is the sum, unknown while any part is.
    pub fn set_lag(&self, log: LogId, lag: Lag) {
        let mut lags = self.lags.lock().unwrap_or_else(PoisonError::into_inner);
        lags.insert(log, lag);
        let add = |part: fn(&Lag) -> Option<u64>| lags.values().map(part).sum::<Option<u64>>();
        self.status.set_lag(Lag { messages: add(|lag| lag.messages), bytes: add(|lag| lag.bytes) });
    }

    /// A log is not applied for now.
    pub fn forget_lag(&self, log: LogId) {
        let mut lags = self.lags.lock().unwrap_or_else(PoisonError::into_inner);
        lags.remove(&log);
        if lags.is_empty() {
            self.status.set_lag(Lag::default());
        }
    }

    /// Names this subscription's cursors. Another local stream, also one created again under the same name, is filled
    /// from the beginning.
    pub fn cursor_id(&self, local_created: u64) -> String {
        self.cursor_id_under(&self.filter, local_created)
    }

    /// What it would be with another filter.
    pub fn cursor_id_under(&self, filter: &Filter, local_created: u64) -> String {
        let text = format!("{} {local_created} {filter}", self.stream);
        blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
    }
}

impl Supervised for Subscription {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    #[test]
    fn a_holder_may_take_twice_as_long_after_one_that_brought_nothing() {
        let author = SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let filter = Filter::parse("s.>").unwrap();
        let subscription = Subscription::new(filter, "S".to_owned(), author, CancellationToken::new());
        let (log, other) = (LogId::from_bytes([1; 32]), LogId::from_bytes([2; 32]));
        let is_left_after = |seconds| subscription.loses_patience(log, Duration::from_secs(seconds));
        assert_eq!([60, 61, 120, 121, 240].map(is_left_after), [false, true, false, true, false]);
        subscription.note_fed(other);
        assert!(!is_left_after(61), "another log tells nothing");
        subscription.note_fed(log);
        assert!(is_left_after(61), "as at first");
    }
}
