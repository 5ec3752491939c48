//! What the state stream holds, for whoever looks at it: counts, and operations in pages.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt};
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::Operation;

use super::subject::{StatePattern, StateSubject};
use super::{LogSubject, StateError, StateStore};

/// Logs that are looked at to count operations; a node has a few for each publication and subscription.
const MAX_LOGS: usize = 4096;
/// Requests under way at once.
const CONCURRENCY: usize = 16;
/// Of so many records a log may tell, however few its stream has.
const FEW: u64 = 100_000;
/// Of so many times more it may tell than its stream has.
const MANY: u64 = 8;

impl StateStore {
    /// How many operations are held, own and others'. What several subscriptions hold of one log counts once.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn count_operations(&self) -> Result<u64, StateError> {
        let filter = StatePattern::Operations.of(self.node);
        let info = self.subject_counts(&filter).await?;
        let subjects = info.take(MAX_LOGS).map(|found| found.map_err(|e| self.failed(e)));
        let ranges = subjects.map_ok(|(subject, _)| async move {
            let Some(log) = log_of(self.node, &subject) else { return Ok(None) };
            let subject = LogSubject(subject);
            match self.range(&subject).await {
                Ok(range) => Ok::<_, StateError>(range.map(|(first, last)| (log, first, last))),
                // Nobody reads it any more.
                Err(StateError::Format { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let ranges: Vec<_> = ranges.try_buffer_unordered(CONCURRENCY).try_collect().await?;
        let mut logs: BTreeMap<LogId, (OpSeq, OpSeq)> = BTreeMap::new();
        for (log, first, last) in ranges.into_iter().flatten() {
            let known = logs.entry(log).or_insert((first, last));
            *known = (known.0.min(first), known.1.max(last));
        }
        Ok(logs.values().map(|(first, last)| last.0 - first.0 + 1).sum())
    }

    /// The first and the last operation under a subject.
    async fn range(&self, subject: &LogSubject) -> Result<Option<(OpSeq, OpSeq)>, StateError> {
        let Some(last) = self.last(subject).await? else { return Ok(None) };
        let Some(first) = self.first(subject, 1).await? else { return Ok(None) };
        let first = self.operation(first.seq, first.commit.operations.first().cloned().unwrap_or_default())?;
        Ok(Some((first.seq(), self.last_op(&last)?.seq())))
    }

    /// Whether a log, or a copy of one, tells of many times more records than its stream has messages. `told`: how many the log
    /// has told of since it began.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn is_outgrown(&self, subject: &LogSubject, told: u64, messages: u64) -> Result<bool, StateError> {
        let few = failpoint::setting("RHIO_TEST_FEW_RECORDS").unwrap_or(FEW);
        let most = few.max(messages.saturating_mul(MANY));
        if told <= most {
            return Ok(false);
        }
        let Some(oldest) = self.first(subject, 1).await? else { return Ok(false) };
        let pruned = oldest.operations(self)?.first().map_or(told, |first| first.before().items);
        Ok(told.saturating_sub(pruned) > most)
    }

    /// Whether the state stream is there.
    ///
    /// # Errors
    /// When it is not, or NATS does not answer.
    pub async fn look(&self) -> Result<(), StateError> {
        self.client.look_home().await;
        self.stream.get_info().await.map(|_| ()).map_err(|e| self.failed(e))
    }

    /// Operations of one log behind operation `after`, at most `max`, in order. Empty when none is held.
    ///
    /// # Errors
    /// When NATS does not answer, or a message is damaged.
    pub async fn operations(&self, log: LogId, after: Option<OpSeq>, max: usize) -> Result<Vec<Operation>, StateError> {
        let from = after.map_or(OpSeq(0), OpSeq::next);
        let mut found = Vec::new();
        let Some(subject) = self.subject_of(log).await? else { return Ok(found) };
        let first = match self.find(&subject, from).await {
            Ok(Some(first)) => first,
            // A log in format 1 is a checkpoint only, and is never served.
            Ok(None) | Err(StateError::Format { .. }) => return Ok(found),
            Err(error) => return Err(error),
        };
        let mut reader = self.read(&subject, first.seq).await?;
        while found.len() < max
            && let Some(stored) = reader.next().await?
        {
            for operation in stored.operations(self)? {
                if operation.seq() >= from && found.len() < max {
                    found.push(operation);
                }
            }
        }
        Ok(found)
    }

    /// The logs that are held.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn logs(&self) -> Result<Vec<LogId>, StateError> {
        let filter = StatePattern::Operations.of(self.node);
        let info = self.subject_counts(&filter).await?;
        let mut logs = Vec::new();
        let mut subjects = info.take(MAX_LOGS);
        while let Some(found) = subjects.next().await {
            let (subject, _) = found.map_err(|e| self.failed(e))?;
            logs.extend(log_of(self.node, &subject));
        }
        logs.sort_unstable();
        logs.dedup();
        Ok(logs)
    }

    /// Where a log is: the own one, or one of the copies.
    async fn subject_of(&self, log: LogId) -> Result<Option<LogSubject>, StateError> {
        for pattern in [StatePattern::Log(log), StatePattern::CopiesOf(log)] {
            let mut subjects = self.subject_counts(&pattern.of(self.node)).await?;
            if let Some(found) = subjects.next().await {
                return Ok(Some(LogSubject(found.map_err(|e| self.failed(e))?.0)));
            }
        }
        Ok(None)
    }
}

fn log_of(node: PublicKey, subject: &str) -> Option<LogId> {
    match StateSubject::parse(node, subject)? {
        StateSubject::Operations { log, .. } => Some(log),
        _ => None,
    }
}
