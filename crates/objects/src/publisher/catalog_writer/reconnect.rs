//! Continues the catalog in memory after a NATS restart or a failed request, if the state stream still has all of it.

use rhio_core::log::record::Position;
use rhio_objects_proto::publisher::reconnect::{LastCommit, StoredEnd, compare};
use rhio_objects_proto::publisher::scan::ScanScheduler;
use tracing::info;

use super::{CatalogWriter, PublishError};

impl CatalogWriter {
    /// Whether the server has restarted since the log was last checked, and may have lost acknowledged writes.
    pub fn has_server_changed(&self) -> bool {
        self.cx.state_server() != self.server
    }

    /// Checks the stored log, and makes the staged operation durable. After [`PublishError::State`] it may be called
    /// again. After any other error, this writer must be dropped.
    ///
    /// `is_key_shared`: another process may write to this catalog. A restart can lose its operations without a trace.
    pub async fn reconnect(&mut self, scheduler: &mut ScanScheduler, is_key_shared: bool) -> Result<(), PublishError> {
        self.appending = None;
        self.cx.state.ensure().await?;
        self.drop_unused_epoch().await?;
        // Read before the check, so that a restart during it causes another one.
        let server = self.cx.state_server();
        let stored = self.check_stored().await?;
        if server != self.server {
            if is_key_shared {
                return Err(PublishError::LogUncertain("the NATS server restarted, and another process has this key"));
            }
            // The next process may then resume this log too.
            self.cx.state.put_log_storage(self.log.log(), &server, Position::default()).await?;
            self.server = server;
            info!(
                parent: self.publication.status.span(),
                code = "catalog_continued",
                "the NATS server restarted and still has the whole catalog; continuing it"
            );
        }
        if let Some(state_seq) = stored {
            self.commit(state_seq, scheduler).await?;
        } else if self.log.staged().is_some() {
            self.append_staged();
            let state_seq = self.appended().await?;
            self.commit(state_seq, scheduler).await?;
        }
        Ok(self.retire_old_epochs().await?)
    }

    /// Fails unless the stored log ends where this writer does. Returns the state stream's sequence of the staged
    /// operation, if that is stored.
    pub(super) async fn check_stored(&mut self) -> Result<Option<u64>, PublishError> {
        let state = &self.cx.state;
        let mut last = None;
        if let Some(stored) = state.last(&state.own_subject(self.log.log())).await? {
            last = stored.operations(state)?.last().map(|last| LastCommit { state_seq: stored.seq, head: last.head() });
        }
        let mut known = state.bucket_logs(self.cx.me, self.publication.bucket.name()).await?;
        let staged_at = match compare(&self.descriptor, &self.log, last, &known) {
            StoredEnd::Same => None,
            StoredEnd::Staged(state_seq) => Some(state_seq),
            StoredEnd::Superseded => return Err(PublishError::Superseded),
            StoredEnd::Lost => return Err(PublishError::LogUncertain("the state stream has lost the catalog's end")),
        };
        // A power cut can also undo the deletion of an epoch.
        known.pop();
        self.old_epochs = known;
        Ok(staged_at)
    }
}
