//! Finds out before a write whether the stream would keep a record.

use async_nats::jetstream::stream::RetentionPolicy;
use rhio_core::messages::headers::{Condition, Stamp};
use rhio_core::messages::subscriber::applier::Outgoing;

use super::{Sink, SinkError};
use crate::fault::{Limit, ServerFault};
use crate::leader;
use crate::survey::{Retention, StreamFacts};

/// The most that NATS counts for a message besides its subject, headers and payload.
const FRAMING: usize = 34;

impl Sink {
    async fn current_facts(&self) -> Result<StreamFacts, SinkError> {
        let info = Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))?;
        Ok(StreamFacts::from(&info))
    }

    /// Whether it is an interest stream that has no consumer now.
    ///
    /// # Errors
    /// When NATS does not respond.
    pub async fn lacks_interest(&self) -> Result<bool, SinkError> {
        let has_interest_retention = self.stream.cached_info().config.retention == RetentionPolicy::Interest;
        Ok(has_interest_retention && self.current_facts().await?.lacks_interest())
    }

    /// Checks that a record with a `Nats-Msg-Id` fits, where a rejection would block its retries for the duplicate window.
    ///
    /// # Errors
    /// When the stream is full, or NATS does not respond.
    pub async fn check_capacity(&self, stamp: &Stamp, record: &Outgoing) -> Result<(), SinkError> {
        if !self.info().remembers_rejected_ids() {
            return Ok(());
        }
        let Some((limit, name)) = self.exceeded_limit(stamp, record).await? else { return Ok(()) };
        let reason = format!("the next message would exceed its {name}");
        Err(SinkError::Refused { stream: self.name.clone(), fault: ServerFault::Full(limit), reason })
    }

    async fn exceeded_limit(
        &self,
        stamp: &Stamp,
        record: &Outgoing,
    ) -> Result<Option<(Limit, &'static str)>, SinkError> {
        let stream = self.current_facts().await?;
        let parts = &record.parts;
        if let Some(max) = stream.max_messages_per_subject
            && self.client.stored_count(&self.name, &String::from_utf8_lossy(&parts.subject)).await? >= max
        {
            if stream.refuses_when_subject_full {
                return Ok(Some((Limit::PerSubject, "max_msgs_per_subject")));
            }
            // It replaces the subject's oldest message. Only a queue is checked before that.
            if stream.retention == Retention::Limits {
                return Ok(None);
            }
        }
        if stream.max_messages.is_some_and(|max| stream.messages >= max) {
            return Ok(Some((Limit::Messages, "max_msgs")));
        }
        let mut block = Vec::new();
        let id = Some(Condition::Unique(&parts.subject));
        stamp.put_if(&mut block, &parts.headers, record.index, record.position, self.lifetimes(), id);
        let size = (FRAMING + parts.subject.len() + block.len() + parts.payload.len()) as u64;
        Ok(stream.max_bytes.filter(|max| stream.bytes + size >= *max).map(|_| (Limit::Bytes, "max_bytes")))
    }
}
