//! Stores the [intents](rhio_messages_proto::subscriber::intent) of an exclusive stream, and gathers the evidence that
//! resolves them. A site has one subscription, so there are no turns to take.

use std::cell::RefMut;

use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::record::Position;
use rhio_messages_proto::subscriber::intent::{
    Evidence, Intent, Intents, Origin, Resolution, Stored, distrust_unknown,
};
use rhio_messages_proto::subscriber::writer::{Confirmed, IntentStore, WriteError};

use super::error::SessionError;
use super::session::{IntentLog, Session};
use super::sink::Sink;
use crate::base::{ProcId, SECOND};
use crate::broken::Broken;
use crate::nats::{Request, Which};

/// After this long without a write, the stream is checked for foreign writes first.
const MAX_END_AGE: u64 = SECOND;

/// The stored record: its writer, whether the stream is shared, and the intents.
type Record = (ProcId, bool, Intents);

impl Sink<'_> {
    /// Resolves an interrupted write, and returns the uncommitted messages that are stored.
    pub async fn open_intents(&self) -> Result<Stored, SessionError> {
        if self.intent_log().stream != self.session.id {
            // The first write to an empty stream may have reached this one. The daemon also keeps that through a restart.
            let previous = Some(self.intent_log().intents.clone());
            let intents = previous.filter(|all| all.open().is_some_and(|open| open.base.0 == 0)).unwrap_or_default();
            *self.intent_log() = IntentLog { stream: self.session.id, intents, ..IntentLog::default() };
        }
        self.recover().await?;
        Ok(self.intent_log().intents.stored(&self.origin()))
    }

    /// Forgets the intents that a checkpoint covers.
    pub fn committed(&self, through: SourceSeq) {
        if self.session.destination.options.exclusive {
            self.intent_log().intents.committed(&self.origin(), through);
        }
    }

    fn intent_log(&self) -> RefMut<'_, IntentLog> {
        RefMut::map(self.session.retry.borrow_mut(), |retry| &mut retry.intents)
    }

    fn origin(&self) -> Origin {
        let filter = self.session.filter.to_string();
        Origin { incarnation: self.log.incarnation(), mapping: Default::default(), filter }
    }

    fn intents_subject(&self) -> String {
        format!("intents.{}", self.session.id)
    }

    async fn last(&self) -> Result<LocalSeq, SessionError> {
        Ok(LocalSeq(self.session.nats.info(Which::Data).await?.last))
    }

    /// Loads the record, and resolves its open intent. The session's claim has ended all earlier writes.
    async fn recover(&self) -> Result<LocalSeq, SessionError> {
        let message = self.session.nats.state(Some(self.intents_subject())).await?.pop();
        let record = message.as_ref().map(|message| serde_json::from_slice::<Record>(&message.payload).expect("JSON"));
        let is_adopted = record.as_ref().is_some_and(|(writer, ..)| *writer != self.session.cx.proc);
        {
            let mut log = self.intent_log();
            log.state_seq = Some(message.map_or(0, |message| message.seq));
            log.is_stored_open = record.as_ref().is_some_and(|(.., intents)| intents.open().is_some());
            if let Some((writer, is_shared, intents)) = record.filter(|_| is_adopted)
                && log.adopted.replace((writer, intents.clone())) != log.adopted
            {
                log.intents = intents;
                log.is_shared = is_shared;
                log.end = None;
            }
        }
        let mut end = self.last().await?;
        let reach = self.intent_log().intents.reach();
        if end < reach {
            end = LocalSeq(self.session.nats.confirmed_last().await?);
        }
        self.resolve(end, Vec::new()).await?;
        self.forget_overwritten().await?;
        if is_adopted && self.intent_log().is_stored_open {
            self.store().await?;
        }
        Ok(end)
    }

    /// Forgets uncommitted writes whose sequences another client's messages have reused.
    async fn forget_overwritten(&self) -> Result<(), SessionError> {
        loop {
            let reach = self.intent_log().intents.reach();
            let Some(before) = reach.0.checked_sub(1) else { return Ok(()) };
            let found = self.session.nats.messages(Request::Get(Which::Data, reach.0)).await?.pop();
            let Some(message) = found else { return Ok(()) };
            if self.intent_log().intents.is_last_write(message.header(headers::SOURCE).map(str::as_bytes)) {
                return Ok(());
            }
            self.session.cx.note(|| format!("another client has reused sequence {reach}"));
            self.intent_log().intents.resolve(LocalSeq(before), &[]);
        }
    }

    /// Replaces the record by compare-and-set.
    async fn store(&self) -> Result<(), SessionError> {
        if self.session.breaks(Broken::SkipIntent) {
            return Ok(());
        }
        let end = self.intent_log().end.take();
        let expected = self.intent_log().state_seq.take().ok_or(SessionError::Conflict)?;
        let is_shared = self.intent_log().is_shared;
        let record: Record = (self.session.cx.proc, is_shared, self.intent_log().intents.clone());
        let payload = serde_json::to_vec(&record).expect("JSON").into();
        let stored = self.session.nats.put(&self.intents_subject(), payload, Some(expected)).await?;
        let mut log = self.intent_log();
        log.state_seq = Some(stored.ok_or(SessionError::Conflict)?);
        log.end = end;
        log.is_stored_open = log.intents.open().is_some();
        Ok(())
    }

    async fn resolve(&self, end: LocalSeq, mut evidence: Vec<Evidence>) -> Result<Resolution, SessionError> {
        if self.session.nats.info(Which::Data).await?.created != self.session.created {
            return Err(WriteError::Changed.into());
        }
        let open = self.intent_log().intents.open().cloned();
        if let Some(intent) = &open {
            self.inspect(intent, end, &mut evidence).await?;
        }
        let mut log = self.intent_log();
        let has_grown = log.end.replace((end, self.session.cx.now())).is_some_and(|(known, _)| end > known);
        if has_grown || log.intents.clone().resolve(end, &evidence).has_foreign_writes {
            log.is_shared |= std::mem::replace(&mut log.has_foreign_write, true);
        }
        if log.is_shared {
            distrust_unknown(&mut evidence);
        }
        let resolution = log.intents.resolve(end, &evidence);
        self.session.cx.note(|| format!("resolves {open:?} at {end} with {evidence:?}: {resolution:?}"));
        Ok(resolution)
    }

    /// Adds the evidence of the messages that the stream still holds.
    async fn inspect(&self, intent: &Intent, end: LocalSeq, evidence: &mut Vec<Evidence>) -> Result<(), SessionError> {
        let seqs: Vec<_> = intent.seqs().collect();
        let acked = evidence.iter().take_while(|evidence| **evidence == Evidence::Intended).count();
        let from = intent.base.0 + acked as u64 + 1;
        let request = Request::Read { which: Which::Data, from, max: usize::MAX, subject: None };
        for message in self.session.nats.messages(request).await?.iter().filter(|message| message.seq <= end.0) {
            let index = (message.seq - intent.base.0 - 1) as usize;
            let prefix = seqs.get(index).map(|seq| format!("{}/{seq}/", intent.origin.incarnation));
            let source = message.header(headers::SOURCE).zip(prefix);
            let is_intended = source.is_some_and(|(source, prefix)| source.starts_with(&prefix));
            evidence.resize(evidence.len().max(index + 1), Evidence::Unknown);
            evidence[index] = if is_intended { Evidence::Intended } else { Evidence::Foreign };
        }
        Ok(())
    }
}

impl IntentStore for Sink<'_> {
    type Turn = ();

    async fn take_turn(&mut self) -> Result<((), LocalSeq), SessionError> {
        let known = self.intent_log().end;
        let end = match known {
            Some((end, seen)) if self.session.cx.now() < seen + MAX_END_AGE || self.last().await? == end => end,
            _ => self.recover().await?,
        };
        self.intent_log().end = None;
        Ok(((), end))
    }

    fn is_shared(&self, _turn: &()) -> bool {
        self.intent_log().is_shared
    }

    async fn confirm(&mut self) -> Result<Confirmed, SessionError> {
        let Session { cx, nats, .. } = self.session;
        let last = LocalSeq(nats.confirmed_last().await?);
        let term = cx.with(|w| w.sites[cx.node].terms[Which::Data as usize]);
        Ok(Confirmed { last, has_new_leader: term != self.burst_term })
    }

    async fn begin_intent(
        &mut self,
        _turn: &mut (),
        base: LocalSeq,
        positions: &[Position],
    ) -> Result<(), SessionError> {
        self.intent_log().end = None;
        self.intent_log().intents.begin(&self.origin(), "", base, positions);
        self.store().await.inspect_err(|_| drop(self.intent_log().intents.resolve(base, &[])))
    }

    fn complete_intent(&mut self, _turn: &mut (), end: LocalSeq) {
        let mut log = self.intent_log();
        log.intents.resolve(end, &[]);
        log.end = Some((end, self.session.cx.now()));
    }

    async fn resolve_intent(
        &mut self,
        _turn: &mut (),
        end: LocalSeq,
        evidence: Vec<Evidence>,
    ) -> Result<Resolution, SessionError> {
        self.resolve(end, evidence).await
    }

    async fn store_outcome(&mut self, _turn: &mut ()) -> Result<(), SessionError> {
        let is_stored_open = self.intent_log().is_stored_open;
        if is_stored_open { self.store().await } else { Ok(()) }
    }
}
