//! Reads what the destination stream holds, to compare it with checkpoints and logs.

use rhio_core::id::LocalSeq;
use rhio_core::messages::headers;
use rhio_core::subject::Filter;

use super::{Sink, SinkError};
use crate::leader;
use crate::raw::js::GetRequest;
use crate::reader::Scanned;
use crate::reader::single::glance;
use crate::scan::walk::Walk;

impl Sink {
    /// Reads the headers of the messages under a filter, from sequence `first` to `last`.
    pub fn walk(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> Walk {
        Walk::new(&self.client, &self.stream, filter, (first.0, last.0), true)
    }

    /// The same with payloads.
    pub fn read(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> Walk {
        Walk::new(&self.client, &self.stream, filter, (first.0, last.0), false)
    }

    /// The message with this sequence.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn message(&self, seq: LocalSeq) -> Result<Option<Scanned>, SinkError> {
        Ok(glance(&self.client, &self.name, GetRequest { seq: seq.0, filter: None }).await?.map(Scanned::from))
    }

    /// Whether the stream has a message with this sequence that is not from the sink's author. `false` when it does not
    /// reply. The sink can be used meanwhile.
    pub fn is_overwritten(&self, seq: LocalSeq) -> impl Future<Output = bool> + Send + use<> {
        let (client, name, author) = (self.client.clone(), self.name.clone(), self.author.to_string());
        async move {
            let found = glance(&client, &name, GetRequest { seq: seq.0, filter: None }).await.ok().flatten();
            found.is_some_and(|found| headers::get(&found.headers, headers::PUBLIC_KEY) != Some(author.as_bytes()))
        }
    }

    /// Whether the stream's `Created` time has changed since it was opened.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn is_replaced(&self) -> Result<bool, SinkError> {
        let info = Box::pin(leader::info(&self.stream)).await.map_err(|error| self.failed(error))?;
        Ok(info.created != self.stream.cached_info().created)
    }

    /// The sequence and timestamp of the oldest message when the stream was opened.
    pub fn oldest(&self) -> Option<(LocalSeq, u64)> {
        let state = &self.stream.cached_info().state;
        let time = u64::try_from(state.first_timestamp.unix_timestamp_nanos()).unwrap_or_default();
        (state.messages > 0).then_some((LocalSeq(state.first_sequence), time))
    }

    /// The sequence at which the stream is configured to start.
    pub fn first_ever(&self) -> LocalSeq {
        LocalSeq(self.stream.cached_info().config.first_sequence.unwrap_or(1).max(1))
    }
}
