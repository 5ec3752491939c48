use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::vec::IntoIter;

use rhio_core::id::OpSeq;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{Catalog, CatalogEntry};
use rhio_core::log::record::Position;
use rhio_core::log::writer::Writer;
use rhio_core::object::deletes::Deletes;

use super::*;
use crate::fixtures::{author, put_entry, signer};

mod resume;
mod selection;

/// Signs a catalog with one operation for each list of entries.
fn signed(epoch: u64, operations: &[&[CatalogEntry]]) -> (LogState, Vec<Operation>) {
    let descriptor = LogDescriptor::bucket(author(), epoch, "b");
    let mut writer = Writer::new(signer(), descriptor.id(), None, Total::default());
    let mut sign = |entries: &&[CatalogEntry]| {
        writer.stage(Catalog::new(entries.to_vec()).unwrap(), 7);
        writer.appended().unwrap()
    };
    let operations: Vec<_> = operations.iter().map(&mut sign).collect();
    let (head, total) = operations.last().map_or_else(Default::default, |last| (Some(last.head()), last.after()));
    let through = Position::default();
    let state =
        LogState { descriptor, closed: false, head, through, total, pending: None, consumed: false, settled: None };
    (state, operations)
}

/// A log's copy and its checkpoint.
type Stored = (LogDescriptor, Vec<Operation>, Option<Bytes>);

/// Copies in a state stream.
#[derive(Default)]
struct Node {
    logs: RefCell<Vec<Stored>>,
    handles: Cell<u32>,
}

struct CommitReader(IntoIter<Operation>, u64);

impl Commits for CommitReader {
    type Error = OperationError;

    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, OperationError> {
        self.1 += 1;
        Ok(self.0.next().map(|operation| (self.1, vec![operation])))
    }
}

impl CatalogCopies for Node {
    type Error = OperationError;
    type Commits = CommitReader;
    type Note = u32;

    async fn known(&self) -> Result<Vec<LogDescriptor>, OperationError> {
        Ok(self.logs.borrow().iter().map(|(log, ..)| log.clone()).collect())
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader, OperationError> {
        let logs = self.logs.borrow();
        let (_, operations, _) = logs.iter().find(|(other, ..)| other == log).unwrap();
        Ok(CommitReader(operations.clone().into_iter(), 0))
    }

    async fn settled(&self, log: LogId) -> Result<(u32, Option<Bytes>), OperationError> {
        self.handles.set(self.handles.get() + 1);
        let payload =
            self.logs.borrow().iter().find(|(other, ..)| other.id() == log).and_then(|(.., payload)| payload.clone());
        Ok((self.handles.get(), payload))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), OperationError> {
        self.logs.borrow_mut().push((log.clone(), Vec::new(), None));
        Ok(())
    }

    async fn discard(&self, log: LogId, end: u64, _why: OperationError) -> Result<(), OperationError> {
        let mut logs = self.logs.borrow_mut();
        let (_, operations, payload) = logs.iter_mut().find(|(other, ..)| other.id() == log).unwrap();
        operations.drain(..end as usize);
        *payload = None;
        Ok(())
    }
}

fn block_on<T>(future: impl Future<Output = Result<T, OperationError>>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome.unwrap(),
        Poll::Pending => panic!("the fake never blocks"),
    }
}

fn load(node: &Node) -> CatalogReplica<u32> {
    block_on(CatalogReplica::load_in_memory(node, || TransferPlan::new(Deletes::Follow), 0))
}

/// Appends the buffered operations to the fake state stream.
fn store(node: &Node, replica: &mut CatalogReplica<u32>, seq: u64) {
    let append = replica.store().unwrap();
    let operations = replica.stored(seq, 0);
    assert_eq!(append.commit.operations.len(), operations.len());
    let mut logs = node.logs.borrow_mut();
    logs.iter_mut().find(|(log, ..)| log.id() == append.log).unwrap().1.extend(operations);
}

/// Completes all tasks and stores the checkpoint.
fn finish(node: &Node, replica: &mut CatalogReplica<u32>) {
    while let Some(task) = replica.plan.next(1_000_000) {
        replica.settle(&task, Outcome::Done, 1_000_000);
    }
    let (handle, payload) = replica.begin_checkpoint().unwrap();
    node.logs.borrow_mut().last_mut().unwrap().2 = Some(payload);
    replica.end_checkpoint(handle);
}

#[test]
fn entries_are_applied_and_checkpointed_only_when_durable() {
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")]]);
    let node = Node::default();
    let mut replica = load(&node);
    assert_eq!(
        block_on(replica.on_log_state(&node, None, false)),
        CatalogAction::Nothing,
        "the author has no catalog yet"
    );
    assert_eq!(block_on(replica.on_log_state(&node, Some(state), false)), CatalogAction::More);
    assert_eq!(replica.lag(), Some(Total { items: 2, bytes: 2 }));
    for operation in operations {
        replica.receive(operation).unwrap();
    }
    assert!(replica.plan.next(0).is_none(), "nothing is stored");
    assert_eq!(replica.store().unwrap().expected, 0);
    assert!(replica.store().is_none() && replica.begin_checkpoint().is_none(), "an append is in flight");
    assert!(replica.plan.next(0).is_none(), "the append is not acknowledged");
    assert_eq!(replica.stored(5, 0).len(), 2);
    assert_eq!(replica.missing_since(), Some(7));
    let task = replica.plan.next(0).unwrap();
    replica.settle(&task, Outcome::Done, 0);
    assert!(replica.begin_checkpoint().is_some_and(|(_, settled)| Progress::decode(settled).unwrap().contains(0)));
    assert!(replica.begin_checkpoint().is_none(), "a checkpoint write is in flight");
}

#[test]
fn old_epoch_is_retired_once_the_new_one_is_complete_and_checkpointed() {
    let node = Node::default();
    let (first, operations) = signed(1, &[&[put_entry("a"), CatalogEntry::Complete]]);
    let mut replica = load(&node);
    block_on(replica.on_log_state(&node, Some(first.clone()), false));
    operations.into_iter().for_each(|operation| replica.receive(operation).unwrap());
    store(&node, &mut replica, 1);
    finish(&node, &mut replica);
    let (second, operations) = signed(2, &[&[put_entry("b")], &[CatalogEntry::Complete]]);
    assert_eq!(
        block_on(replica.on_log_state(&node, Some(second.clone()), false)),
        CatalogAction::Anew,
        "the session reported another log"
    );

    let mut replica = load(&node);
    assert_eq!(block_on(replica.on_log_state(&node, Some(second.clone()), false)), CatalogAction::More);
    for (seq, operation) in (1..).zip(operations) {
        assert!(replica.retire_old_epochs(|_| false).is_empty(), "the new epoch is incomplete");
        replica.receive(operation).unwrap();
        store(&node, &mut replica, seq);
    }
    assert!(replica.retire_old_epochs(|_| false).is_empty(), "the omitted object is not deleted yet");
    // The old epoch's objects are still tracked after a restart.
    let mut replica = load(&node);
    assert_eq!((replica.plan.stored_objects(), replica.plan.lag().objects, replica.plan.lag().removals), (1, 1, 1));
    finish(&node, &mut replica);
    assert!(replica.retire_old_epochs(|_| true).is_empty(), "the caller still needs the epoch");
    assert_eq!(replica.retire_old_epochs(|_| false), std::slice::from_ref(&first.descriptor));
    assert_eq!(block_on(load(&node).on_log_state(&node, Some(first), false)), CatalogAction::Older);
}

#[test]
fn new_epoch_never_uses_the_old_checkpoint_handle() {
    let node = Node::default();
    let (first, operations) = signed(1, &[&[put_entry("a"), CatalogEntry::Complete]]);
    let mut replica = load(&node);
    block_on(replica.on_log_state(&node, Some(first), false));
    operations.into_iter().for_each(|operation| replica.receive(operation).unwrap());
    store(&node, &mut replica, 1);
    // The author reports no catalog, then a new epoch while a checkpoint write is in flight.
    let mut replica = load(&node);
    assert_eq!(block_on(replica.on_log_state(&node, None, false)), CatalogAction::Nothing);
    let task = replica.plan.next(0).unwrap();
    replica.settle(&task, Outcome::Done, 0);
    let (old, _) = replica.begin_checkpoint().unwrap();
    let (second, operations) = signed(2, &[&[put_entry("b"), CatalogEntry::Complete]]);
    block_on(replica.on_log_state(&node, Some(second), false));
    operations.into_iter().for_each(|operation| replica.receive(operation).unwrap());
    store(&node, &mut replica, 1);
    assert!(replica.begin_checkpoint().is_none(), "a checkpoint write is in flight");
    replica.end_checkpoint(old);
    assert!(replica.begin_checkpoint().is_some_and(|(new, _)| new != old));
}

#[test]
fn replica_is_pulled_from_only_when_ahead() {
    let node = Node::default();
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")]]);
    let mut replica = load(&node);
    block_on(replica.on_log_state(&node, Some(state.clone()), true));
    operations.into_iter().for_each(|operation| replica.receive(operation).unwrap());
    assert!(!replica.lacks_operations());
    let less =
        LogState { head: state.head.map(|head| rhio_core::log::operation::Head { seq: OpSeq(0), ..head }), ..state };
    assert_eq!(block_on(replica.on_log_state(&node, Some(less.clone()), true)), CatalogAction::Nothing);
    assert_eq!(
        block_on(replica.on_log_state(&node, Some(less), false)),
        CatalogAction::More,
        "an author may have more soon"
    );
    assert_eq!(
        block_on(replica.on_log_state(&node, Some(signed(0, &[&[put_entry("a")]]).0), true)),
        CatalogAction::Anew
    );
}

#[test]
fn copy_with_a_broken_chain_is_fetched_again() {
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")], &[put_entry("c")]]);
    for lacking in [0, 1] {
        let node = Node::default();
        let fetch = || {
            let mut replica = load(&node);
            assert_eq!(block_on(replica.on_log_state(&node, Some(state.clone()), false)), CatalogAction::More);
            assert_eq!((replica.copy().unwrap().pull().next, replica.plan.stored_objects()), (OpSeq(0), 0));
            operations.iter().for_each(|operation| replica.receive(operation.clone()).unwrap());
            store(&node, &mut replica, 3);
            finish(&node, &mut replica);
        };
        fetch();
        node.logs.borrow_mut()[0].1.remove(lacking);
        fetch();
        assert_eq!(load(&node).plan.stored_objects(), 3);
    }
}

#[test]
fn a_changed_prefix_makes_only_the_newly_wanted_objects_pending() {
    let delete = CatalogEntry::Delete(rhio_core::object::ObjectKey::new("b/gone").unwrap());
    let entries = [put_entry("a/1"), put_entry("a/x/2"), put_entry("b/1"), put_entry("b/gone"), delete, put_entry("c")];
    let (state, operations) = signed(1, &[&entries, &[CatalogEntry::Complete]]);
    let node = Node::default();
    let load = |prefix| {
        block_on(CatalogReplica::load_in_memory(&node, || TransferPlan::new(Deletes::Follow).with_prefix(prefix), 0))
    };
    let mut replica = load("a/");
    block_on(replica.on_log_state(&node, Some(state), false));
    operations.into_iter().for_each(|operation| replica.receive(operation).unwrap());
    store(&node, &mut replica, 1);
    assert_eq!(replica.lag(), Some(Total { items: 2, bytes: 2 }));
    finish(&node, &mut replica);
    let stored = node.logs.borrow()[0].2.clone().unwrap();
    assert!(Progress::decode(stored).is_err(), "older releases must not trust it");

    for (prefix, stored_count, pending) in
        [("a/", 2, &[][..]), ("a/x/", 1, &[]), ("b/", 0, &["b/1"]), ("", 2, &["b/1", "c"])]
    {
        let mut plan = load(prefix).plan;
        assert_eq!(plan.stored_objects(), stored_count, "{prefix}");
        let tasks: Vec<_> = std::iter::from_fn(|| plan.next(1_000_000)).map(|task| task.key().to_string()).collect();
        assert_eq!(tasks, pending, "{prefix}");
    }
}

#[test]
fn a_checkpoint_may_contain_the_delimiter() {
    let mut progress = Progress::default();
    (0..255).for_each(|entry| progress.insert(entry));
    progress.receive(510);
    assert_eq!(progress.encode().iter().filter(|byte| **byte == 0xFF).count(), 2);
    for prefix in ["", "ÿ/"] {
        let decoded = Checkpoint::decode(&Checkpoint::encode(prefix, &progress)).unwrap();
        assert_eq!((decoded.covers(""), decoded.progress), (prefix.is_empty(), progress.clone()));
    }
}
