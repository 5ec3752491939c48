//! What a subscription holds of its author's logs, for whoever may have it from here.

use std::sync::Arc;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::seal::Tail;
use rhio_core::subject::Filter;
use rhio_nats::state::{LogSubject, StateError, StateStore};
use tokio::sync::{Notify, watch};

/// The copy of one log.
#[derive(Debug)]
pub struct LogReplica {
    /// What the log is about.
    pub descriptor: LogDescriptor,
    /// Its name.
    pub log: LogId,
    /// Where its operations are.
    pub subject: LogSubject,
    end: watch::Sender<Tail>,
}

impl LogReplica {
    /// How far it is committed here, now and whenever that moves.
    pub fn end(&self) -> watch::Receiver<Tail> {
        self.end.subscribe()
    }

    /// It is committed up to here.
    pub fn advance(&self, end: Tail) {
        self.end.send_replace(end);
    }
}

/// The copies that one subscription has; of messages, all for one life of the local stream.
#[derive(Debug, Default)]
pub struct LogReplicas {
    /// When the local stream was created, and the copies.
    logs: watch::Sender<(Option<u64>, Vec<Arc<LogReplica>>)>,
    forgotten: Notify,
}

impl LogReplicas {
    /// Finds out what the state stream has, unless that is known already. `id` names the subscription there.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn load(
        &self,
        state: &StateStore,
        (author, filter): (PublicKey, &Filter),
        (created, id): (u64, &str),
    ) -> Result<(), StateError> {
        if self.logs.borrow().0 == Some(created) {
            return Ok(());
        }
        let mut found = Vec::new();
        for descriptor in state.descriptors(author).await? {
            let wanted =
                descriptor.kind() == Kind::Messages && descriptor.filter().is_some_and(|of| of.overlaps(filter));
            if !wanted {
                continue;
            }
            let subject = state.applied(author, descriptor.id(), id);
            let last = match state.last(&subject).await {
                Ok(last) => last.map(|stored| stored.operations(state)).transpose()?,
                // Nobody reads it any more.
                Err(StateError::Format { .. }) => None,
                Err(error) => return Err(error),
            };
            if let Some(last) = last.as_ref().and_then(|operations| operations.last()) {
                found.push(held(descriptor, subject, Tail::after(last)));
            }
        }
        self.logs.send_replace((Some(created), found));
        Ok(())
    }

    /// The copy of a log that is applied from here on.
    pub fn hold(&self, descriptor: &LogDescriptor, subject: &LogSubject, end: Tail) -> Arc<LogReplica> {
        if let Some(known) = self.find(descriptor.id()).filter(|known| known.subject == *subject) {
            known.advance(end);
            return known;
        }
        let new = held(descriptor.clone(), subject.clone(), end);
        self.logs.send_modify(|(_, logs)| {
            logs.retain(|known| known.log != new.log);
            logs.push(Arc::clone(&new));
        });
        new
    }

    /// What is held of a log is dropped.
    pub fn drop(&self, log: LogId) {
        self.logs.send_modify(|(_, logs)| logs.retain(|held| held.log != log));
    }

    /// The state stream has lost what was committed, as a reader has found: while the author says nothing new, nobody else would
    /// notice.
    pub fn forget(&self) {
        // Whoever does not follow now reads the state stream before it does.
        self.forgotten.notify_waiters();
    }

    /// Waits until copies have to be made anew.
    pub async fn forgotten(&self) {
        self.forgotten.notified().await;
    }

    /// All copies.
    pub fn all(&self) -> Vec<Arc<LogReplica>> {
        self.logs.borrow().1.clone()
    }

    /// The copy of a log.
    pub fn find(&self, log: LogId) -> Option<Arc<LogReplica>> {
        self.logs.borrow().1.iter().find(|held| held.log == log).cloned()
    }
}

fn held(descriptor: LogDescriptor, subject: LogSubject, end: Tail) -> Arc<LogReplica> {
    Arc::new(LogReplica { log: descriptor.id(), descriptor, subject, end: watch::Sender::new(end) })
}
