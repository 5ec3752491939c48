use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::vec::IntoIter;

use super::*;
use crate::id::OpSeq;
use crate::log::catalog::progress::Progress;
use crate::log::catalog::tests::{author, put_entry, signer};
use crate::log::catalog::{Catalog, CatalogEntry};
use crate::log::record::Position;
use crate::log::writer::Writer;

mod selection;

/// A catalog as its author has it, each operation a list of entries.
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

/// A copy of a log, and what is noted of it.
type Stored = (LogDescriptor, Vec<Operation>, Option<Bytes>);

/// Copies in a state stream.
#[derive(Default)]
struct Node {
    logs: RefCell<Vec<Stored>>,
    notes: Cell<u32>,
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
        self.notes.set(self.notes.get() + 1);
        let noted =
            self.logs.borrow().iter().find(|(other, ..)| other.id() == log).and_then(|(.., noted)| noted.clone());
        Ok((self.notes.get(), noted))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), OperationError> {
        self.logs.borrow_mut().push((log.clone(), Vec::new(), None));
        Ok(())
    }

    async fn discard(&self, log: LogId, end: u64, _why: OperationError) -> Result<(), OperationError> {
        let mut logs = self.logs.borrow_mut();
        let (_, operations, noted) = logs.iter_mut().find(|(other, ..)| other.id() == log).unwrap();
        operations.drain(..end as usize);
        *noted = None;
        Ok(())
    }
}

fn now<T>(future: impl Future<Output = Result<T, OperationError>>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => outcome.unwrap(),
        Poll::Pending => panic!("nothing is waited for"),
    }
}

fn load(node: &Node) -> CatalogReplica<u32> {
    now(CatalogReplica::load(node, Deletes::Follow, 0))
}

/// Stores what waits, as the state stream does.
fn store(node: &Node, held: &mut CatalogReplica<u32>, seq: u64) {
    let append = held.store().unwrap();
    let operations = held.stored(seq, 0);
    assert_eq!(append.commit.operations.len(), operations.len());
    let mut logs = node.logs.borrow_mut();
    logs.iter_mut().find(|(log, ..)| log.id() == append.log).unwrap().1.extend(operations);
}

/// Does everything that there is to do, which is noted then.
fn finish(node: &Node, held: &mut CatalogReplica<u32>) {
    while let Some(task) = held.plan.next(1_000_000) {
        held.settle(&task, Outcome::Done, 1_000_000);
    }
    let (note, settled) = held.note().unwrap();
    node.logs.borrow_mut().last_mut().unwrap().2 = Some(settled);
    held.noted(note);
}

#[test]
fn an_entry_is_acted_upon_and_noted_only_when_the_copy_has_it() {
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")]]);
    let node = Node::default();
    let mut held = load(&node);
    assert_eq!(now(held.hear(&node, None, false)), CatalogAction::Nothing, "it will have one soon");
    assert_eq!(now(held.hear(&node, Some(state), false)), CatalogAction::More);
    assert_eq!(held.lag(), Some(Total { items: 2, bytes: 2 }));
    for operation in operations {
        held.receive(operation).unwrap();
    }
    assert!(held.plan.next(0).is_none(), "nothing is stored");
    assert_eq!(held.store().unwrap().expected, 0);
    assert!(held.store().is_none() && held.note().is_none(), "one thing at a time");
    assert!(held.plan.next(0).is_none(), "it may not have been stored");
    assert_eq!(held.stored(5, 0).len(), 2);
    assert_eq!(held.missing_since(), Some(7));
    let task = held.plan.next(0).unwrap();
    held.settle(&task, Outcome::Done, 0);
    assert!(held.note().is_some_and(|(_, settled)| Progress::decode(settled).unwrap().contains(0)));
    assert!(held.note().is_none(), "it is being written");
}

#[test]
fn an_older_epoch_is_given_up_when_the_new_one_has_said_everything_and_that_is_noted() {
    let node = Node::default();
    let (first, operations) = signed(1, &[&[put_entry("a"), CatalogEntry::Complete]]);
    let mut held = load(&node);
    now(held.hear(&node, Some(first.clone()), false));
    operations.into_iter().for_each(|operation| held.receive(operation).unwrap());
    store(&node, &mut held, 1);
    finish(&node, &mut held);
    let (second, operations) = signed(2, &[&[put_entry("b")], &[CatalogEntry::Complete]]);
    assert_eq!(
        now(held.hear(&node, Some(second.clone()), false)),
        CatalogAction::Anew,
        "the session spoke of another log"
    );

    let mut held = load(&node);
    assert_eq!(now(held.hear(&node, Some(second.clone()), false)), CatalogAction::More);
    for (seq, operation) in (1..).zip(operations) {
        assert!(held.give_up(|_| false).is_empty(), "it has not said everything");
        held.receive(operation).unwrap();
        store(&node, &mut held, seq);
    }
    assert!(held.give_up(|_| false).is_empty(), "what it left out is still here");
    // Also after a restart it is known what is here of the older one.
    let mut held = load(&node);
    assert_eq!((held.plan.landed(), held.plan.lag().objects, held.plan.lag().removals), (1, 1, 1));
    finish(&node, &mut held);
    assert!(held.give_up(|_| true).is_empty(), "others go by it");
    assert_eq!(held.give_up(|_| false), std::slice::from_ref(&first.descriptor));
    assert_eq!(now(load(&node).hear(&node, Some(first), false)), CatalogAction::Older);
}

#[test]
fn what_is_settled_of_a_new_epoch_is_never_noted_as_that_of_the_one_before() {
    let node = Node::default();
    let (first, operations) = signed(1, &[&[put_entry("a"), CatalogEntry::Complete]]);
    let mut held = load(&node);
    now(held.hear(&node, Some(first), false));
    operations.into_iter().for_each(|operation| held.receive(operation).unwrap());
    store(&node, &mut held, 1);
    // The author has no catalog at first, and a new one while it is noted here what was done meanwhile.
    let mut held = load(&node);
    assert_eq!(now(held.hear(&node, None, false)), CatalogAction::Nothing);
    let task = held.plan.next(0).unwrap();
    held.settle(&task, Outcome::Done, 0);
    let (old, _) = held.note().unwrap();
    let (second, operations) = signed(2, &[&[put_entry("b"), CatalogEntry::Complete]]);
    now(held.hear(&node, Some(second), false));
    operations.into_iter().for_each(|operation| held.receive(operation).unwrap());
    store(&node, &mut held, 1);
    assert!(held.note().is_none(), "one thing at a time");
    held.noted(old);
    assert!(held.note().is_some_and(|(new, _)| new != old));
}

#[test]
fn a_holder_is_asked_only_for_what_is_lacking() {
    let node = Node::default();
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")]]);
    let mut held = load(&node);
    now(held.hear(&node, Some(state.clone()), true));
    operations.into_iter().for_each(|operation| held.receive(operation).unwrap());
    assert!(!held.lacks_operations());
    let less = LogState { head: state.head.map(|head| crate::log::operation::Head { seq: OpSeq(0), ..head }), ..state };
    assert_eq!(now(held.hear(&node, Some(less.clone()), true)), CatalogAction::Nothing);
    assert_eq!(now(held.hear(&node, Some(less), false)), CatalogAction::More, "an author may have more soon");
    assert_eq!(now(held.hear(&node, Some(signed(0, &[&[put_entry("a")]]).0), true)), CatalogAction::Anew);
}

#[test]
fn a_copy_that_is_no_chain_is_fetched_again() {
    let (state, operations) = signed(1, &[&[put_entry("a")], &[put_entry("b")], &[put_entry("c")]]);
    for lacking in [0, 1] {
        let node = Node::default();
        let fetch = || {
            let mut held = load(&node);
            assert_eq!(now(held.hear(&node, Some(state.clone()), false)), CatalogAction::More);
            assert_eq!((held.copy().unwrap().pull().next, held.plan.landed()), (OpSeq(0), 0));
            operations.iter().for_each(|operation| held.receive(operation.clone()).unwrap());
            store(&node, &mut held, 3);
            finish(&node, &mut held);
        };
        fetch();
        node.logs.borrow_mut()[0].1.remove(lacking);
        fetch();
        assert_eq!(load(&node).plan.landed(), 3);
    }
}

#[test]
fn a_changed_prefix_makes_only_the_newly_wanted_objects_pending() {
    let delete = CatalogEntry::Delete(crate::object::ObjectKey::new("b/gone").unwrap());
    let entries = [put_entry("a/1"), put_entry("a/x/2"), put_entry("b/1"), put_entry("b/gone"), delete, put_entry("c")];
    let (state, operations) = signed(1, &[&entries, &[CatalogEntry::Complete]]);
    let node = Node::default();
    let load =
        |prefix| now(CatalogReplica::load_with(&node, || TransferPlan::new(Deletes::Follow).with_prefix(prefix), 0));
    let mut held = load("a/");
    now(held.hear(&node, Some(state), false));
    operations.into_iter().for_each(|operation| held.receive(operation).unwrap());
    store(&node, &mut held, 1);
    assert_eq!(held.lag(), Some(Total { items: 2, bytes: 2 }));
    finish(&node, &mut held);
    let stored = node.logs.borrow()[0].2.clone().unwrap();
    assert!(Progress::decode(stored).is_err(), "older releases must not trust it");

    for (prefix, here, pending) in [("a/", 2, &[][..]), ("a/x/", 1, &[]), ("b/", 0, &["b/1"]), ("", 2, &["b/1", "c"])] {
        let mut plan = load(prefix).plan;
        assert_eq!(plan.landed(), here, "{prefix}");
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
