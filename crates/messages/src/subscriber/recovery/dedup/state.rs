//! A comparison's requests to the state stream, and its log events.

use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_messages_proto::subscriber::dedup::CopiesEnd;
use rhio_messages_proto::subscriber::dedup::io::{Checkpoint, Checkpoints, OwnLog, Rival, Skipped, State};
use rhio_nats::state::{self, LogSubject, StateError};
use tracing::info;

use super::{DedupIo, rivals};
use crate::presumed::Remedy;
use crate::records;
use crate::subscriber::error::ApplyError;

impl DedupIo<'_> {
    /// `None` if the log's descriptor is missing or in another format, or if the log is unsigned. The digests that an
    /// unsigned log lists are not comparable.
    fn read_checkpoint(&self, checkpoint: state::Checkpoint) -> Option<Checkpoint<LogSubject, ApplyError>> {
        let state::Checkpoint { is_own, descriptor, subject, stored, .. } = checkpoint;
        let last_operation = stored.last_operation(&self.cx.state);
        if last_operation.as_ref().is_ok_and(|last| !last.is_signed()) {
            return None;
        }
        Some(Checkpoint {
            is_own,
            descriptor: descriptor?,
            subject,
            local: stored.commit.local,
            committed: stored.time,
            last_operation: last_operation.map(Some).map_err(ApplyError::from),
        })
    }

    fn remedy(&self) -> Remedy {
        if self.logs.borrow().iter().any(|log| log.consumed && log.descriptor.same_origin(self.descriptor)) {
            Remedy::Republish
        } else if self.sink.capabilities().is_queue {
            Remedy::Subscribe
        } else {
            Remedy::Resync
        }
    }
}

impl State for DedupIo<'_> {
    type Subject = LogSubject;

    fn own_logs(&self) -> Vec<OwnLog> {
        let copies = self.subscription.replicas.all().into_iter();
        copies
            .map(|copy| OwnLog {
                descriptor: copy.descriptor.clone(),
                has_checkpoint: copy.end().borrow().head.is_some(),
            })
            .collect()
    }

    fn rivals(&self) -> Vec<Rival> {
        rivals(self.cx, self.subscription)
    }

    async fn subscribed_at(&self) -> Result<Option<u64>, ApplyError> {
        Ok(self.cx.state.filter_time(&self.subscription.stream, self.destination.id, self.id).await?)
    }

    async fn checkpoints(
        &self,
        id: &str,
        except: &[PublicKey],
    ) -> Result<Checkpoints<LogSubject, ApplyError>, ApplyError> {
        let me = self.cx.replication.me;
        let found =
            self.cx.state.select_checkpoints(id, |node, author| node != me || !except.contains(&author)).await?;
        Ok(found.into_iter().filter_map(|checkpoint| self.read_checkpoint(checkpoint)).collect())
    }

    async fn has_checkpoint(&self, id: &str) -> Result<bool, ApplyError> {
        let me = self.cx.replication.me;
        Ok(!self.cx.state.select_checkpoints(id, |node, _| node == me).await?.is_empty())
    }

    async fn commit_reaching(&self, subject: &LogSubject, seq: SourceSeq) -> Result<Vec<Operation>, ApplyError> {
        let state = &self.cx.state;
        match state.find_by(subject, |last| last.through().seq >= seq).await {
            Ok(Some(stored)) => Ok(stored.operations(state)?),
            Ok(None) | Err(StateError::Format { .. }) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }

    async fn oldest_commit(&self, subject: &LogSubject) -> Result<Option<Vec<Operation>>, ApplyError> {
        let state = &self.cx.state;
        Ok(state.first(subject, 1).await?.map(|oldest| oldest.operations(state)).transpose()?)
    }

    fn uncompared_until(&self) -> Option<u64> {
        self.subscription.history.uncompared_until(self.descriptor)
    }

    async fn set_uncompared_until(&self, until: Option<u64>) -> Result<(), ApplyError> {
        Ok(self.subscription.history.set_uncompared_until(&self.cx.state, self.descriptor, until).await?)
    }

    fn copies_end(&self) -> Option<CopiesEnd> {
        self.subscription.history.copies_end(self.descriptor)
    }

    async fn set_copies_end(&self, end: Option<CopiesEnd>) -> Result<(), ApplyError> {
        Ok(self.subscription.history.set_copies_end(&self.cx.state, self.descriptor, end).await?)
    }

    fn presumed_through(&self) -> Position {
        self.subscription.history.presumed_through(self.descriptor)
    }

    async fn report_presumed(&self, skipped: Skipped) -> Result<(), ApplyError> {
        let Self { cx, subscription, descriptor, .. } = *self;
        let remedy = self.remedy();
        info!(
            parent: subscription.status.span(),
            code = "history_presumed_delivered",
            at_most = skipped.at_most,
            through = skipped.through.seq.0,
            remedy = %remedy.describe(&subscription.display_name()),
            "skipping messages that the destination stream lacks, because it holds later ones and no checkpoint is left; \
             if several subscribers wrote these subjects, some may never have been delivered"
        );
        Ok(subscription.history.presume(&cx.state, descriptor, skipped, remedy).await?)
    }

    fn report_present(&self, through: Position) {
        info!(
            parent: self.subscription.status.span(),
            code = "history_already_present",
            through = through.seq.0,
            "destination stream already contains the author's earlier messages; resuming after them"
        );
    }

    async fn mark_original(&self) -> Result<(), ApplyError> {
        let Self { cx, subscription, destination, .. } = *self;
        let marker = records::original(&subscription.stream, destination.id, subscription.author);
        cx.state.put_record(&marker, &true).await?;
        Ok(())
    }
}
