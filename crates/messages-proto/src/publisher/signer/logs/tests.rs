use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use p2panda_core::SigningKey;
use rhio_core::id::{OpHash, OpSeq, SourceSeq};
use rhio_core::log::operation::Head;
use rhio_core::subject::Filter;

use super::*;

/// A fake state stream, whose subscribers either all respond or all time out.
#[derive(Default)]
struct Node {
    logs: RefCell<Vec<LogDescriptor>>,
    ends: BTreeMap<u64, Tail>,
    noted: RefCell<BTreeMap<LogId, Position>>,
    responds: bool,
    /// The state stream is re-created during the reclaim.
    loses_state: bool,
    reclaimed: RefCell<Vec<u64>>,
}

impl OwnLogs for Node {
    type Error = !;

    async fn descriptors(&self) -> Result<Vec<LogDescriptor>, !> {
        Ok(self.logs.borrow().clone())
    }

    async fn end(&self, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, !> {
        Ok(self.ends.get(&log.epoch).map(|tail| (*tail, log.epoch)))
    }

    async fn noted(&self, log: LogId) -> Result<Option<Position>, !> {
        Ok(self.noted.borrow().get(&log).copied())
    }

    async fn note(&self, log: LogId, after: Position) -> Result<(), !> {
        self.noted.borrow_mut().insert(log, after);
        Ok(())
    }

    async fn describe(&self, log: &LogDescriptor) -> Result<(), !> {
        self.logs.borrow_mut().push(log.clone());
        Ok(())
    }

    async fn forget(&self, log: &LogDescriptor) -> Result<(), !> {
        self.logs.borrow_mut().retain(|other| other != log);
        Ok(())
    }

    async fn take_back(&self, log: &mut KnownLog) -> Result<bool, !> {
        self.reclaimed.borrow_mut().push(log.descriptor.epoch);
        if self.loses_state {
            self.logs.take();
        }
        Ok(self.responds)
    }
}

/// A source stream that was not truncated, and whose oldest messages have expired.
struct IntactSource;

impl SourceEnd for IntactSource {
    type Error = !;

    async fn first_after(&self, _time: u64) -> Result<Option<SourceSeq>, !> {
        Ok(None)
    }

    async fn last(&self) -> Result<SourceSeq, !> {
        Ok(SourceSeq(1000))
    }

    async fn time_of(&self, _seq: SourceSeq) -> Result<Option<u64>, !> {
        Ok(None)
    }
}

fn author() -> PublicKey {
    SigningKey::from_bytes(&[1; 32]).verifying_key().into()
}

fn about(created: u64) -> Source {
    Source { stream: "s".to_owned(), created, filter: Filter::parse(">").unwrap() }
}

fn log(epoch: u64, created: u64) -> LogDescriptor {
    LogDescriptor::messages(author(), epoch, about(created))
}

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq * 10 }
}

fn tail(seq: u64) -> Tail {
    let head = Some(Head { seq: OpSeq(seq), hash: OpHash::from_bytes([seq as u8; 32]) });
    Tail { head, through: at(seq), ..Tail::default() }
}

impl Node {
    /// Logs of these epochs, each with an end at ten times its epoch.
    fn with(epochs: &[u64]) -> Self {
        let logs = epochs.iter().map(|epoch| log(*epoch, 1)).collect();
        let ends = epochs.iter().map(|epoch| (*epoch, tail(epoch * 10))).collect();
        Self { logs: RefCell::new(logs), ends, ..Self::default() }
    }

    fn empty(self, epoch: u64, created: u64, noted: bool) -> Self {
        let descriptor = log(epoch, created);
        if noted {
            self.noted.borrow_mut().insert(descriptor.id(), at(7));
        }
        self.logs.borrow_mut().push(descriptor);
        self
    }

    fn note_last(self) -> Self {
        let last = self.logs.borrow().last().unwrap().id();
        self.noted.borrow_mut().insert(last, at(1));
        self
    }

    fn find(&self, doubt: Option<Mismatch>, max_closed: usize) -> Writable {
        let wanted = WantedLog { author: author(), about: about(1), doubt, now: 5, max_closed };
        match pin!(find_log(self, &IntactSource, &wanted)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(found)) => found,
            Poll::Pending => panic!("the fakes never return Pending"),
        }
    }

    fn epochs(&self) -> Vec<u64> {
        self.logs.borrow().iter().map(|log| log.epoch).collect()
    }
}

fn closed(found: &Writable) -> Vec<u64> {
    assert!(found.closed.iter().all(|state| state.closed && state.head.is_some()));
    found.closed.iter().map(|state| state.descriptor.epoch).collect()
}

#[test]
fn newest_log_continues_without_reclaim_in_the_same_server_run() {
    let node = Node::with(&[2, 3]).note_last();
    let found = node.find(None, 32);
    assert_eq!((found.descriptor.epoch, found.state_seq, found.after), (3, 3, at(30)));
    assert_eq!((found.origin, closed(&found)), (Origin::Continued, vec![2]));
    assert!(node.reclaimed.borrow().is_empty());
}

#[test]
fn server_restart_or_subscriber_ahead_triggers_reclaim() {
    let responsive = Node { responds: true, ..Node::with(&[2, 3]) };
    assert_eq!(responsive.find(None, 32).origin, Origin::Continued);
    assert_eq!(*responsive.reclaimed.borrow(), [3]);
    let behind = Node { responds: true, ..Node::with(&[3]).note_last() };
    assert_eq!(behind.find(Some(Mismatch::Behind), 32).origin, Origin::Continued);
    assert_eq!(*behind.reclaimed.borrow(), [3]);
    let silent = Node::with(&[2, 9]).find(None, 32);
    assert_eq!((silent.origin, silent.after), (Origin::Begun(RolloverReason::ReaderSilent), at(90)));
    assert_eq!((silent.descriptor.epoch, closed(&silent)), (10, vec![2, 9]), "the epoch increases despite the clock");
}

#[test]
fn diverged_log_rolls_over_from_the_start_of_the_stream() {
    let node = Node { responds: true, ..Node::with(&[3]).note_last() };
    let found = node.find(Some(Mismatch::Diverged), 32);
    assert_eq!((found.origin, found.after), (Origin::Begun(RolloverReason::ReaderSilent), Position::default()));
}

#[test]
fn spare_log_is_reused_only_while_valid() {
    let node = Node::with(&[2]).empty(3, 1, false).empty(4, 1, true);
    let found = node.find(None, 32);
    assert_eq!((found.descriptor.epoch, found.origin, found.after), (4, Origin::Spare, at(7)));
    assert_eq!((closed(&found), node.epochs()), (vec![2], vec![2, 4]));
    assert!(node.reclaimed.borrow().is_empty(), "the previous log is already closed");
    // A server restart, a new stream incarnation, or a later non-empty log invalidates the spare.
    for node in [Node::with(&[2]).empty(4, 1, false), Node::with(&[2]).empty(4, 9, true)] {
        let found = node.find(None, 32);
        assert_eq!((found.descriptor.epoch, node.epochs()), (5, vec![2, 5]));
    }
    let node = Node::default().empty(1, 1, true);
    let node = Node { ends: [(2, tail(20))].into(), ..node };
    node.logs.borrow_mut().push(log(2, 1));
    assert_eq!(node.note_last().find(None, 32).origin, Origin::Continued);
}

#[test]
fn closed_log_limit_replaces_all_logs() {
    let node = Node::with(&[1, 2, 3]);
    let found = node.find(None, 3);
    assert_eq!((found.after, closed(&found)), (Position::default(), vec![]));
    assert_eq!(node.epochs(), [found.descriptor.epoch]);
}

#[test]
fn outgrown_log_is_replaced_from_the_start_of_the_stream() {
    let node = Node::with(&[2, 3]).note_last();
    let found = node.find(None, 0);
    assert_eq!((found.origin, found.after), (Origin::Begun(RolloverReason::Outgrown), Position::default()));
    assert_eq!((closed(&found), node.epochs()), (vec![], vec![found.descriptor.epoch]));
    assert!(node.reclaimed.borrow().is_empty(), "a replaced log needs no reclaim");
}

#[test]
fn logs_of_an_earlier_incarnation_are_closed() {
    let node = Node { logs: RefCell::new(vec![log(2, 0)]), ..Node::with(&[2]) };
    let found = node.find(None, 32);
    assert_eq!(
        (found.origin, found.after, closed(&found)),
        (Origin::Begun(RolloverReason::First), Position::default(), vec![2])
    );
}

#[test]
fn state_loss_during_rollover_restarts_from_the_first_message() {
    let node = Node { loses_state: true, ..Node::with(&[2, 3]) };
    let found = node.find(None, 32);
    assert_eq!((found.after, closed(&found)), (Position::default(), vec![]));
    assert_eq!(node.noted.borrow()[&found.descriptor.id()], Position::default());
}
