//! What a provider's list of logs shows about the continuation of a source stream's history.

use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::wire::LogState;

/// What follows an operation.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Operation,
    /// The log has ended, and this one continues it.
    Log(LogDescriptor),
    /// The history has no more.
    End,
    /// The log has stopped growing, and waiting for more might never end. That is no evidence of its end.
    Paused,
}

pub(super) fn state_of(logs: &[LogState], log: &LogDescriptor) -> Option<LogState> {
    logs.iter().find(|state| state.descriptor == *log).cloned()
}

/// What is at operation `next` of a log; `None` if the list leaves that undecided.
pub fn announced(logs: &[LogState], log: &LogDescriptor, next: OpSeq) -> Option<Next> {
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
