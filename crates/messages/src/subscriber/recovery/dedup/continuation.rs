//! Decides what follows an operation when a source stream's history is read from a *provider*: the author, or a *replica*
//! that forwards its logs. The history can span several logs, and the provider may not have all of it yet.

use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::wire::{CloseCode, LogState};
use rhio_net::stream::StreamError;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::forwarding::upstream::Upstream;
use tokio::sync::watch;

use super::BACKLOG_GRACE;
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::checkpoint::Recovery;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Operation,
    /// The log has ended, and this one continues it.
    Log(LogDescriptor),
    /// The history has no more.
    End,
    /// The log has stopped growing, and waiting for more might never end. That is no evidence of its end.
    Paused,
}

pub(super) struct Continuation<'a> {
    pub recovery: &'a Recovery<'a>,
    pub provider: &'a Provider,
    /// The logs that the provider announces.
    pub logs: &'a watch::Receiver<Vec<LogState>>,
    /// An operation of the recovered log that the provider is known to have.
    pub seen: Option<OpSeq>,
}

impl Continuation<'_> {
    /// What is at operation `next` of a log. Fails if the provider has nothing there, although the author may have more.
    pub async fn at(&self, log: &LogDescriptor, next: OpSeq) -> Result<Next, ApplyError> {
        if log == self.recovery.descriptor && self.seen >= Some(next) {
            return Ok(Next::Operation);
        }
        let mut logs = self.logs.clone();
        let waiting = async {
            loop {
                let found = announced(&logs.borrow_and_update(), log, next);
                if let Some(found) = found {
                    return Ok(found);
                }
                if logs.changed().await.is_err() {
                    return Err(StreamError::Closed(CloseCode::Done).into());
                }
            }
        };
        if let Ok(found) = tokio::time::timeout(BACKLOG_GRACE, waiting).await {
            found
        } else if self.is_paused(log, next).await {
            Ok(Next::Paused)
        } else if self.provider.is_replica() {
            Err(ApplyError::ReplicaExhausted(self.provider.peer))
        } else {
            Err(ApplyError::NothingPublished)
        }
    }

    async fn is_paused(&self, log: &LogDescriptor, next: OpSeq) -> bool {
        let Recovery { cx, subscription, .. } = *self.recovery;
        if !self.provider.is_replica() {
            // The author of a queue may sign no more until this subscriber acknowledges.
            return self.logs.borrow().iter().any(|state| state.descriptor == *log && !state.closed && state.consumed);
        }
        // Another origin's message may be in no log of this author.
        let upstream = Upstream { author: subscription.author, provider: Some(self.provider.peer) };
        match upstream.heartbeat(&cx.replication, log.id()).await {
            Some(unsigned) => unsigned <= next,
            None => subscription.skips_missing() && cx.replication.links.get(&subscription.author).is_none(),
        }
    }
}

/// What a provider's list shows at operation `next` of a log; `None` if that is undecided.
fn announced(logs: &[LogState], log: &LogDescriptor, next: OpSeq) -> Option<Next> {
    let state = logs.iter().find(|state| state.descriptor == *log)?;
    if state.head.is_some_and(|head| head.seq >= next) {
        return Some(Next::Operation);
    }
    if !state.closed {
        return (state.pending == Some(0)).then_some(Next::End);
    }
    let later = || {
        let others = logs.iter().map(|state| &state.descriptor);
        others.filter(|other| other.epoch > log.epoch && other.overlaps(log))
    };
    match later().filter(|other| other.about == log.about).min_by_key(|other| other.epoch) {
        Some(successor) => Some(Next::Log(successor.clone())),
        // The stream was recreated. Without any later log, the author has yet to open one.
        None => later().next().map(|_| Next::End),
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::log::descriptor::Source;
    use rhio_core::messages::publisher::signer::Tail;
    use rhio_core::subject::Filter;

    use super::*;
    use crate::publication::open_log_state;

    fn log(epoch: u64, created: u64) -> LogState {
        let author = SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let source = Source { stream: "S".to_owned(), created, filter: Filter::parse("s.>").unwrap() };
        open_log_state(&LogDescriptor::messages(author, epoch, source), Tail::default())
    }

    fn after_first(logs: &[LogState]) -> Option<Next> {
        announced(logs, &logs[0].descriptor, OpSeq(0))
    }

    #[test]
    fn an_open_log_ends_only_when_nothing_is_left_to_sign() {
        let found = [None, Some(1), Some(0)].map(|pending| after_first(&[LogState { pending, ..log(1, 7) }]));
        assert_eq!(found, [None, None, Some(Next::End)]);
    }

    #[test]
    fn a_closed_log_continues_in_the_next_of_its_stream() {
        let closed = || LogState { closed: true, ..log(1, 7) };
        assert_eq!(after_first(&[closed(), log(3, 7), log(2, 7)]), Some(Next::Log(log(2, 7).descriptor)));
        assert_eq!(after_first(&[closed(), log(2, 8)]), Some(Next::End));
        assert_eq!(after_first(&[closed()]), None);
    }
}
