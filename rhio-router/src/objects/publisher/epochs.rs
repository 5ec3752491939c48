//! Finds this node's catalogs of a bucket in the state stream, and starts new epochs.

use rhio_core::catalog::resume::Catalogs;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::record::Position;
use rhio_nats::state::StateError;

use crate::objects::catalog_reader::CommitReader;
use crate::objects::context::Context;

/// This node's catalogs of a bucket.
pub(super) struct OwnCatalogs<'a> {
    pub cx: &'a Context,
    pub bucket: &'a str,
    /// The NATS server run at the start of recovery.
    pub server: &'a str,
}

impl<'a> Catalogs for OwnCatalogs<'a> {
    type Error = StateError;
    type Commits = CommitReader<'a>;

    async fn known(&self) -> Result<Vec<LogDescriptor>, StateError> {
        self.cx.state.bucket_logs(self.cx.me, self.bucket).await
    }

    async fn is_certain(&self, log: LogId) -> Result<bool, StateError> {
        Ok(self.cx.state.noted_server(log).await?.is_some_and(|(noted, _)| noted == self.server))
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader<'a>, StateError> {
        let state = &self.cx.state;
        CommitReader::begin(state, log.id(), &state.own(log.id())).await
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), StateError> {
        self.cx.state.put_descriptor(log).await?;
        failpoint::hit("catalog-described");
        self.cx.state.note_server(log.id(), self.server, Position::default()).await
    }
}
