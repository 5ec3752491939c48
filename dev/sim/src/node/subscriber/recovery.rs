//! A subscriber's checkpoints and its destination, as the IO of [`rhio_messages_proto::subscriber::resume`].

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::wire::Watermark;
use rhio_messages_proto::subscriber::applier::{EarlyRecords, FoundRecords};
use rhio_messages_proto::subscriber::dedup::CopiesEnd;
use rhio_messages_proto::subscriber::resume::{Committed, Copies, LocalStream};

use super::error::SessionError;
use super::session::Session;
use super::{early, rejections};
use crate::base::MS;
use crate::broken::Broken;
use crate::config::Destination;
use crate::nats::{Request, Which};
use crate::node::store::{Stored, descriptors_of, position_of};

/// How long the server may take to store what it has received.
const SETTLE_DELAY: u64 = 20 * MS;

/// The inputs of recovering one log.
pub struct Recovery<'a> {
    pub session: Session<'a>,
    pub log: &'a LogDescriptor,
    /// Intents record exactly which uncommitted messages were stored.
    pub has_intents: bool,
    /// The destination has lost these.
    pub lost_copies: Option<CopiesEnd>,
}

impl Recovery<'_> {
    async fn commits(&self, log: &LogDescriptor) -> Result<impl DoubleEndedIterator<Item = Committed>, SessionError> {
        let messages = self.session.nats.state(Some(self.session.subject(log.id()))).await?;
        Ok(messages.into_iter().map(|message| Stored::read(&message).committed()))
    }
}

impl Copies for Recovery<'_> {
    type Error = SessionError;

    async fn known(&self) -> Result<Vec<LogDescriptor>, SessionError> {
        let mut logs = descriptors_of(&self.session.nats.state(None).await?, self.session.author);
        if self.session.breaks(Broken::SkipPastIncarnations) {
            logs.retain(|log| log.same_origin(self.log));
        }
        Ok(logs)
    }

    async fn last(&self, log: &LogDescriptor) -> Result<Option<Committed>, SessionError> {
        Ok(self.commits(log).await?.next_back())
    }

    async fn all(&self, log: &LogDescriptor) -> Result<Vec<Committed>, SessionError> {
        self.session.cx.note(|| format!("the destination has lost records of {:?}", log.id()));
        Ok(self.commits(log).await?.collect())
    }

    async fn repeat(&self, log: &LogDescriptor, commit: u64, end: u64) -> Result<Option<u64>, SessionError> {
        let nats = self.session.nats;
        let Some(message) = nats.messages(Request::Get(Which::State, commit)).await?.pop() else { return Ok(None) };
        let stored = nats.put(&self.session.subject(log.id()), message.payload, Some(end)).await?;
        stored.map(Some).ok_or(SessionError::Conflict)
    }

    async fn forget(&self, log: &LogDescriptor, end: u64) -> Result<(), SessionError> {
        Ok(self.session.nats.purge(&self.session.subject(log.id()), end + 1).await?)
    }

    async fn retire(&self, log: &LogDescriptor, end: u64) -> Result<(), SessionError> {
        self.forget(log, end).await
    }
}

impl LocalStream for Recovery<'_> {
    type Error = SessionError;

    /// An absent message proves nothing: it may have been removed, or the stream may have lost it and given its sequence to
    /// one that was removed. In the second case, a message that is newer than the commit has a sequence that it covers.
    async fn holds(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        committed: u64,
    ) -> Result<bool, SessionError> {
        let Session { nats, destination, .. } = self.session;
        if log.same_origin(self.log) && self.lost_copies.is_some_and(|existing_copies| existing_copies.supports(local))
        {
            return Ok(false);
        }
        if local.0 == 0 || self.session.breaks(Broken::SkipPresence) {
            return Ok(true);
        }
        if nats.info(Which::Data).await?.last < local.0 && nats.confirmed_last().await? < local.0 {
            return Ok(false);
        }
        if let Some(message) = nats.messages(Request::Get(Which::Data, local.0)).await?.pop() {
            // All servers share one clock here.
            let stream = StreamCapabilities { may_drop: false, ..destination.capabilities };
            let stored = if self.session.breaks(Broken::TrustRefilledSequence) { 0 } else { message.time };
            return Ok(position_of(log, &message).is_some_and(|at| stream.confirms(at, stored, through, committed)));
        }
        if destination.capabilities.is_queue {
            return Ok(true);
        }
        let later = nats.messages(Request::After(committed)).await?;
        Ok(later.first().is_none_or(|message| message.seq > local.0))
    }

    async fn find(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        watermarks: &[Watermark],
    ) -> Result<(FoundRecords, Option<Position>), SessionError> {
        Ok(self.session.scan(log, after, watermarks).await?)
    }

    async fn rest(&self) -> Result<(), SessionError> {
        self.session.cx.sleep(SETTLE_DELAY).await;
        Ok(())
    }

    /// Only queues remove messages. Unless their order is enforced, a dropped message looks like a consumed one.
    async fn drops_soon(&self, _after: LocalSeq) -> Result<bool, SessionError> {
        let Destination { capabilities, options, allows_batches, .. } = self.session.destination;
        let may_have_gaps =
            (capabilities.may_drop || capabilities.may_reject) && !allows_batches && !options.strict_order;
        Ok(capabilities.is_queue && !self.has_intents && !may_have_gaps)
    }

    fn max_overtaking_jobs(&self) -> usize {
        let Destination { capabilities, options, allows_batches, .. } = self.session.destination;
        let is_presumed = self.session.breaks(Broken::PresumeConsumed);
        if is_presumed { 0 } else { capabilities.max_overtaking_jobs(options, allows_batches) }
    }

    async fn gap_before(&self, found: Position) -> Result<Option<Position>, SessionError> {
        Ok(rejections::gap_before(&self.session, self.log, found).await?)
    }

    async fn early_records(&self, log: &LogDescriptor) -> Result<Vec<EarlyRecords>, SessionError> {
        Ok(Vec::from_iter(early::load(&self.session, log).await?))
    }

    async fn is_contiguous(&self, after: LocalSeq, before: LocalSeq) -> Result<bool, SessionError> {
        let between = after.0 + 1..before.0;
        let request =
            Request::Read { which: Which::Data, from: between.start, max: between.clone().count(), subject: None };
        Ok(self.session.nats.messages(request).await?.iter().map(|message| message.seq).eq(between))
    }

    async fn is_whole(&self) -> Result<bool, SessionError> {
        let all = Request::Read { which: Which::Data, from: 0, max: usize::MAX, subject: None };
        let count = self.session.nats.messages(all).await?.len() as u64;
        Ok(count == self.session.nats.info(Which::Data).await?.last)
    }
}
