//! The IO of [`rhio_messages_proto::subscriber::dedup`], for a node with one subscription that reads from its author.

use std::time::Duration;
use std::vec::IntoIter;

use bytes::Bytes;
use rhio_core::id::{LocalSeq, OpSeq, PublicKey, SourceSeq};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::settings::start::Start;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_core::wire::{LogState, Pull, Want, Watermark};
use rhio_messages_proto::subscriber::dedup;
use rhio_messages_proto::subscriber::dedup::io::{
    Checkpoint, Checkpoints, Destination, Driver, OwnLog, Payloads, Provider, Rival, Skipped, State, StreamSettings,
    StreamState,
};
use rhio_messages_proto::subscriber::dedup::listing::{Next, announced};
use rhio_messages_proto::subscriber::dedup::{CopiesEnd, DedupGuard, Scopes, Target, other_logs};
use rhio_messages_proto::subscriber::readers::{MessageReader, StoredMessage};
use rhio_messages_proto::subscriber::resume::{LocalStream, ResumePoint};

use super::error::SessionError;
use super::peer::{Operations, Peer};
use super::recovery::Recovery;
use super::session::Session;
use crate::broken::Broken;
use crate::model::stream::Message;
use crate::nats::{Nats, Request, Response, Which};
use crate::node::store::{Stored, all_descriptors, descriptors_of, stored_message};

/// A position that no record exceeds.
const END: Position = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };

/// Adds the watermarks of the messages that the destination has from another origin.
pub async fn compare(
    recovery: &Recovery<'_>,
    peer: &Peer<'_>,
    point: &mut ResumePoint,
) -> Result<Option<DedupGuard>, SessionError> {
    let Recovery { session, log, .. } = *recovery;
    let requested = session.retry.borrow_mut().recheck.take().filter(|(of, _)| *of == log.id());
    // A conflict means that it is stored already.
    session.nats.put(&subscription_subject(&session), Bytes::new(), Some(0)).await?;
    let io = DedupIo { recovery, session, peer, state: session.nats.state(None).await? };
    let scope = SubscriptionScope { filter: session.filter.clone(), primaries: Vec::new() };
    let me = session.cx.with(|w| w.public_key(session.cx.node));
    let target = Target {
        io: &io,
        log,
        author: session.author,
        scope: &scope,
        scopes: &Scopes::select(me, &scope, Vec::new(), ToString::to_string),
        subjects: &SubjectMap::default(),
        start: Start::All,
        skipped: None,
        restored_at: 0,
    };
    let predecessors = other_logs::predecessors(&target).await?;
    let recheck = requested.map(|(_, recheck)| recheck).unwrap_or_default();
    let guard = dedup::compare(&target, &predecessors, point, recheck, recovery.lost_copies).await?;
    Ok(guard.map(|guard| guard.with_watermarks(&point.watermarks)))
}

/// Runs without a discontinuity make no requests for this, so that their seeds keep their runs.
pub async fn lost_copies(recovery: &Recovery<'_>, peer: &Peer<'_>) -> Result<Option<CopiesEnd>, SessionError> {
    let session = recovery.session;
    if session.cx.with(|w| w.config.discontinuity.is_none()) {
        return Ok(None);
    }
    dedup::lost_copies(&DedupIo { recovery, session, peer, state: session.nats.state(None).await? }).await
}

fn subscription_subject(session: &Session<'_>) -> String {
    format!("subscribed.{}", session.id)
}

/// A range of the destination. It is fetched at the first read.
struct Messages {
    nats: Nats,
    filter: Filter,
    first: LocalSeq,
    last: LocalSeq,
    fetched: Option<IntoIter<Message>>,
}

impl MessageReader for Messages {
    type Error = SessionError;

    async fn next(&mut self) -> Result<Option<StoredMessage>, SessionError> {
        if self.fetched.is_none() {
            let request = Request::Read { which: Which::Data, from: self.first.0, max: usize::MAX, subject: None };
            self.fetched = Some(self.nats.messages(request).await?.into_iter());
        }
        let is_wanted =
            |message: &Message| message.seq <= self.last.0 && self.filter.matches(message.subject.as_bytes());
        Ok(self.fetched.as_mut().and_then(|messages| messages.find(is_wanted)).map(stored_message))
    }
}

struct DedupIo<'a> {
    recovery: &'a Recovery<'a>,
    session: Session<'a>,
    peer: &'a Peer<'a>,
    /// The state stream when the comparison began. The session's claim keeps other writers out.
    state: Vec<Message>,
}

impl DedupIo<'_> {
    fn last_of(&self, subject: &str) -> Option<&Message> {
        self.state.iter().rfind(|message| *message.subject == *subject)
    }

    fn commits(&self, log: &LogDescriptor) -> Vec<Stored> {
        let subject = Session { author: log.author, ..self.session }.subject(log.id());
        self.state.iter().filter(|message| *message.subject == *subject).map(Stored::read).collect()
    }

    fn copies_end_subject(&self) -> String {
        format!("twins-end.{}.{}", self.recovery.log.incarnation(), self.session.id)
    }

    fn uncompared_subject(&self) -> String {
        format!("uncompared.{}.{}", self.recovery.log.incarnation(), self.session.id)
    }
}

impl Driver for DedupIo<'_> {
    type Error = SessionError;
}

impl Destination for DedupIo<'_> {
    type Messages = Messages;

    fn settings(&self) -> StreamSettings {
        StreamSettings { capabilities: self.session.destination.capabilities, first_ever: LocalSeq(1), replaces: false }
    }

    async fn last_seq(&self) -> Result<LocalSeq, SessionError> {
        Ok(LocalSeq(self.session.nats.info(Which::Data).await?.last))
    }

    async fn stream_state(&self) -> Result<StreamState, SessionError> {
        let all = Request::Read { which: Which::Data, from: 0, max: usize::MAX, subject: None };
        let Response::Messages(messages, info) = self.session.nats.call(all).await? else {
            return Err(SessionError::Nats);
        };
        Ok(StreamState { first: LocalSeq(info.first), last: LocalSeq(info.last), messages: messages.len() as u64 })
    }

    fn read_headers(&self, first: LocalSeq, last: LocalSeq) -> Messages {
        Messages { nats: self.session.nats.clone(), filter: self.session.filter.clone(), first, last, fetched: None }
    }

    fn read_headers_of_all_subjects(&self, first: LocalSeq, last: LocalSeq) -> Messages {
        Messages { filter: Filter::all(), ..self.read_headers(first, last) }
    }

    async fn message(&self, local: LocalSeq) -> Result<Option<StoredMessage>, SessionError> {
        Ok(self.session.nats.messages(Request::Get(Which::Data, local.0)).await?.pop().map(stored_message))
    }

    async fn confirms(&self, log: &LogDescriptor, local: LocalSeq, committed: u64) -> Result<bool, SessionError> {
        Ok(self.session.breaks(Broken::TrustOtherCheckpoint) || self.recovery.holds(log, local, END, committed).await?)
    }

    fn fits(&self, _: &Operation, record: &Outgoing) -> bool {
        self.session.destination.max_payload.is_none_or(|max| record.parts.payload.len() <= max)
    }
}

impl State for DedupIo<'_> {
    type Subject = LogDescriptor;

    fn own_logs(&self) -> Vec<OwnLog> {
        let logs = descriptors_of(&self.state, self.session.author).into_iter();
        logs.map(|descriptor| OwnLog { has_checkpoint: !self.commits(&descriptor).is_empty(), descriptor }).collect()
    }

    fn rivals(&self) -> Vec<Rival> {
        Vec::new()
    }

    async fn subscribed_at(&self) -> Result<Option<u64>, SessionError> {
        Ok(self.last_of(&subscription_subject(&self.session)).map(|record| record.time))
    }

    async fn checkpoints(
        &self,
        _: &str,
        except: &[PublicKey],
    ) -> Result<Checkpoints<LogDescriptor, SessionError>, SessionError> {
        let logs = all_descriptors(&self.state).into_iter().filter(|log| !except.contains(&log.author));
        let checkpoints = logs.filter_map(|log| {
            let last = self.commits(&log).pop()?;
            Some(Checkpoint {
                is_own: true,
                descriptor: log.clone(),
                subject: log,
                local: last.commit.local,
                committed: last.time,
                last_operation: Ok(Some(last.last().clone())),
            })
        });
        Ok(checkpoints.collect())
    }

    async fn has_checkpoint(&self, _: &str) -> Result<bool, SessionError> {
        unreachable!("filters never change, so there is no earlier scope")
    }

    async fn commit_reaching(&self, log: &LogDescriptor, seq: SourceSeq) -> Result<Vec<Operation>, SessionError> {
        let reaching = self.commits(log).into_iter().find(|stored| stored.last().through().seq >= seq);
        Ok(reaching.map(|stored| stored.operations).unwrap_or_default())
    }

    async fn oldest_commit(&self, log: &LogDescriptor) -> Result<Option<Vec<Operation>>, SessionError> {
        Ok(self.commits(log).into_iter().next().map(|stored| stored.operations))
    }

    fn uncompared_until(&self) -> Option<u64> {
        let record = self.last_of(&self.uncompared_subject())?;
        serde_json::from_slice(&record.payload).expect("a timestamp")
    }

    async fn set_uncompared_until(&self, until: Option<u64>) -> Result<(), SessionError> {
        let record = serde_json::to_vec(&until).expect("JSON");
        self.session.nats.put(&self.uncompared_subject(), record.into(), None).await?;
        Ok(())
    }

    fn copies_end(&self) -> Option<CopiesEnd> {
        let record = self.last_of(&self.copies_end_subject())?;
        serde_json::from_slice(&record.payload).expect("our record")
    }

    async fn set_copies_end(&self, end: Option<CopiesEnd>) -> Result<(), SessionError> {
        let record = serde_json::to_vec(&end).expect("JSON");
        self.session.nats.put(&self.copies_end_subject(), record.into(), None).await?;
        Ok(())
    }

    fn presumed_through(&self) -> Position {
        Position::default()
    }

    async fn report_presumed(&self, skipped: Skipped) -> Result<(), SessionError> {
        self.session.cx.note(|| format!("presumes delivered: {skipped:?}"));
        Ok(())
    }

    fn report_present(&self, through: Position) {
        self.session.cx.note(|| format!("has twins up to {through:?}"));
    }

    async fn mark_original(&self) -> Result<(), SessionError> {
        unreachable!("no message is from the original rhio")
    }
}

impl Provider for DedupIo<'_> {
    type Operations = Operations;

    fn replica(&self) -> Option<PublicKey> {
        None
    }

    fn with_logs<T>(&self, look: impl FnOnce(&[LogState]) -> T) -> T {
        // The next read fails too if the connection is closed.
        let _ = self.peer.refresh();
        look(&self.peer.logs.borrow())
    }

    async fn await_announced(
        &self,
        log: &LogDescriptor,
        next: OpSeq,
        timeout: Duration,
    ) -> Result<Option<Next>, SessionError> {
        let decided = || self.peer.refresh().map(|()| announced(&self.peer.logs.borrow(), log, next)).transpose();
        Ok(self.session.cx.timeout(timeout.as_nanos() as u64, decided).await.transpose()?)
    }

    fn read_log(&self, log: &LogDescriptor, after: Option<Head>, payloads: Payloads) -> Operations {
        let filter = self.session.filter.clone();
        let watermark = match payloads {
            Payloads::None => Watermark { filter: filter.clone(), through: END },
            Payloads::Above(watermark) => watermark,
        };
        let pull = Pull {
            log: log.id(),
            next: after.map_or(OpSeq(0), |head| head.seq.next()),
            previous: after.map(|head| head.hash),
            want: Want::Messages { filter, watermarks: vec![watermark] },
        };
        Operations::new(self.session.cx, self.peer.conn, pull)
    }

    async fn first_unsigned(&self, _: &LogDescriptor) -> Option<OpSeq> {
        None
    }

    fn skips_absent_author(&self) -> bool {
        false
    }
}
