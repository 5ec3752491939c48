use std::cell::RefCell;
use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use p2panda_core::SigningKey;

use super::*;
use crate::id::{LogId, OpHash};
use crate::log::descriptor::Source;
use crate::log::operation::Head;
use crate::log::total::Total;
use crate::subject::Filter;

fn log(epoch: u64, filter: &str) -> LogDescriptor {
    let author = SigningKey::from_bytes(&[1; 32]).verifying_key().into();
    let source = Source { stream: "s".to_owned(), created: 1, filter: Filter::parse(filter).unwrap() };
    LogDescriptor::messages(author, epoch, source)
}

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq * 10 }
}

fn head(op: u64) -> Head {
    Head { seq: OpSeq(op), hash: OpHash::from_bytes([op as u8; 32]) }
}

/// Operation `op` covers the author's stream up to ten times its number.
fn cursor(op: u64, local: u64) -> Cursor {
    Cursor { head: Some(head(op)), through: at(op * 10), local: LocalSeq(local), ..Cursor::default() }
}

/// A node's state stream and its local stream.
#[derive(Default)]
struct Node {
    known: Vec<LogDescriptor>,
    commits: RefCell<Vec<(LogId, Committed)>>,
    /// Numbers in the local stream that commits may name, and how far its records reach in the author's.
    held: Vec<(u64, Position)>,
    /// What successive looks at the local stream find, the last for ever.
    finds: RefCell<Vec<Vec<u64>>>,
    rests: RefCell<usize>,
    drops_consumed: bool,
    /// It keeps few messages, and the first of them has this number.
    first: Option<u64>,
    is_whole: bool,
    /// So many messages have left it before those that are found.
    left: u64,
}

impl Node {
    /// A node with commits of these operations, which end at these local numbers, of one log.
    fn with(log: &LogDescriptor, commits: &[(u64, u64)], held: &[u64]) -> Self {
        let mut node = Self { known: vec![log.clone()], ..Self::default() };
        node.commit(log, commits);
        node.held = held.iter().map(|local| (*local, Position::default())).collect();
        node
    }

    fn commit(&mut self, log: &LogDescriptor, commits: &[(u64, u64)]) {
        let mut all = self.commits.borrow_mut();
        for (op, local) in commits {
            let seq = all.len() as u64 + 1;
            all.push((log.id(), Committed { seq, time: seq, cursor: cursor(*op, *local) }));
        }
    }

    fn load(&self, log: &LogDescriptor, disturbed: bool) -> ResumePoint {
        self.load_behind(&[], log, disturbed)
    }

    /// The same for a subscription that had these filters before.
    fn load_behind(&self, earlier: &[Earlier<Self>], log: &LogDescriptor, disturbed: bool) -> ResumePoint {
        match pin!(load(self, earlier, self, log, disturbed)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(standing)) => standing,
            Poll::Pending => panic!("nothing is waited for"),
        }
    }
}

impl Copies for Node {
    type Error = Infallible;

    async fn known(&self) -> Result<Vec<LogDescriptor>, Infallible> {
        Ok(self.known.clone())
    }

    async fn last(&self, log: &LogDescriptor) -> Result<Option<Committed>, Infallible> {
        Ok(self.all(log).await?.pop())
    }

    async fn all(&self, log: &LogDescriptor) -> Result<Vec<Committed>, Infallible> {
        let commits = self.commits.borrow();
        Ok(commits.iter().filter(|(of, _)| *of == log.id()).map(|(_, commit)| *commit).collect())
    }

    async fn repeat(&self, log: &LogDescriptor, commit: u64, end: u64) -> Result<Option<u64>, Infallible> {
        let all = self.all(log).await?;
        assert_eq!(all.last().map(|last| last.seq), Some(end), "behind the last one");
        let Some(again) = all.into_iter().find(|other| other.seq == commit) else { return Ok(None) };
        let seq = self.commits.borrow().len() as u64 + 1;
        self.commits.borrow_mut().push((log.id(), Committed { seq, time: seq, ..again }));
        Ok(Some(seq))
    }

    async fn forget(&self, log: &LogDescriptor, end: u64) -> Result<(), Infallible> {
        self.commits.borrow_mut().retain(|(of, commit)| *of != log.id() || commit.seq > end);
        Ok(())
    }

    async fn retire(&self, log: &LogDescriptor, end: u64) -> Result<(), Infallible> {
        self.forget(log, end).await
    }
}

impl LocalStream for Node {
    type Error = Infallible;

    async fn holds(
        &self,
        _log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        _committed: u64,
    ) -> Result<bool, Infallible> {
        Ok(self.held.iter().any(|(number, reach)| *number == local.0 && reach.seq <= through.seq))
    }

    /// All that is found has the subject `a.x`.
    async fn find(
        &self,
        _log: &LogDescriptor,
        after: LocalSeq,
        floors: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), Infallible> {
        let mut finds = self.finds.borrow_mut();
        let mut now = if finds.len() > 1 { finds.remove(0) } else { finds.first().cloned().unwrap_or_default() };
        now.retain(|seq| !floors.iter().any(|floor| floor.holds(at(*seq), b"a.x")));
        let mut found = FoundRecords::default();
        (1..).zip(&now).for_each(|(n, seq)| found.push_at(b"a.x", at(*seq), LocalSeq(after.0 + self.left + n)));
        Ok((found, now.first().map(|seq| at(*seq))))
    }

    async fn rest(&self) -> Result<(), Infallible> {
        *self.rests.borrow_mut() += 1;
        Ok(())
    }

    async fn drops_soon(&self, after: LocalSeq) -> Result<bool, Infallible> {
        Ok(self.drops_consumed || self.first.is_some_and(|first| first > after.next().0))
    }

    async fn is_whole(&self) -> Result<bool, Infallible> {
        Ok(self.is_whole)
    }
}

#[test]
fn a_commit_that_the_local_stream_bears_out_is_the_cursor() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 5), (1, 9)], &[9]);
    let standing = node.load(&log, false);
    assert_eq!((standing.cursor, standing.state_seq), (cursor(1, 9), 2));
    assert!(standing.floors.is_empty() && standing.found.is_empty());
    assert_eq!((node.commits.borrow().len(), *node.rests.borrow()), (2, 0));
}

#[test]
fn a_cursor_goes_back_to_the_last_commit_that_holds_and_is_committed_again() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 5), (1, 9), (2, 12)], &[5, 9]);
    let standing = node.load(&log, false);
    assert_eq!((standing.cursor, standing.state_seq), (cursor(1, 9), 4));
    assert_eq!(node.commits.borrow().last().unwrap().1.cursor, cursor(1, 9));
}

#[test]
fn a_commit_behind_one_that_is_refuted_is_refuted_whatever_has_its_place() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 3), (1, 6), (2, 8), (1, 7)], &[3, 6, 8]);
    assert_eq!(node.load(&log, false).cursor, cursor(0, 3));
}

#[test]
fn a_record_beyond_a_lost_commit_does_not_cover_those_before_it() {
    let log = log(1, "a.>");
    let node = Node { left: 6, drops_consumed: true, ..Node::with(&log, &[(0, 5)], &[]) };
    node.finds.borrow_mut().push(vec![7, 8]);
    assert!(node.load(&log, false).floors.is_empty());
}

#[test]
fn without_any_commit_that_holds_what_comes_first_here_was_preceded_by_everything_before_it() {
    let (log, floor) = (log(1, "a.>"), |seq| Floor { filter: Filter::parse("a.>").unwrap(), through: at(seq) });
    let node = Node { left: 6, ..Node::with(&log, &[(1, 5)], &[]) };
    node.finds.borrow_mut().push(vec![7, 8]);
    let standing = node.load(&log, false);
    assert_eq!((standing.cursor, standing.state_seq), (Cursor::default(), 0));
    assert!(node.commits.borrow().is_empty(), "what can't be borne out is dropped");
    let expected = Floor { through: Position { time: 70, ..at(6) }, ..floor(6) };
    assert_eq!(standing.floors, std::slice::from_ref(&expected));
    // A log that is not even known; and one that is, and has never been committed.
    let unknown = Node { known: vec![], ..node };
    assert_eq!(unknown.load(&log, false).floors, std::slice::from_ref(&expected));
    let fresh = Node { known: vec![log.clone()], ..unknown };
    assert!(fresh.load(&log, false).floors.is_empty());
    let queue = Node { drops_consumed: true, ..fresh };
    assert_eq!(queue.load(&log, false).floors, [expected]);
    // Unless nothing ever left it: then it was filled by a connection that took it for the one before.
    let whole = Node { is_whole: true, ..queue };
    assert!(whole.load(&log, false).floors.is_empty());
}

#[test]
fn what_a_stream_that_keeps_few_messages_has_dropped_behind_the_last_commit_was_there() {
    let log = log(1, "a.>");
    let before_first = |first| {
        let node = Node { first: Some(first), left: 1, ..Node::with(&log, &[(1, 9)], &[9]) };
        node.finds.borrow_mut().push(vec![31, 32]);
        node.load(&log, false).floors
    };
    assert_eq!(before_first(11), [Floor { through: Position { time: 310, ..at(30) }, ..floor("a.>", 30) }]);
    assert!(before_first(10).is_empty(), "nothing behind it has gone, so that something is missing");
}

#[test]
fn what_another_log_brought_of_the_same_messages_is_left_out_and_must_still_be_there() {
    let (old, new, elsewhere) = (log(1, "a.>"), log(2, ">"), log(3, "b.x"));
    let mut node = Node::with(&old, &[(4, 20)], &[]);
    node.known.extend([new.clone(), elsewhere]);
    node.commit(&new, &[(0, 20)]);
    // The record at 20 is the old log's, behind what the new one covers itself.
    node.held = vec![(20, at(40))];
    let standing = node.load(&new, false);
    assert_eq!(standing.cursor, cursor(0, 20));
    assert_eq!(standing.floors, [Floor { filter: Filter::parse("a.>").unwrap(), through: at(40) }]);
    // A cursor of its own that ends earlier here begins where the other log's records end.
    let mut node = Node::with(&old, &[(4, 20)], &[20]);
    node.known.push(new.clone());
    assert_eq!(node.load(&new, false).cursor, Cursor { local: LocalSeq(20), ..Cursor::default() });
}

/// What the subscription has brought of a log under another filter, where the local stream bears that out.
fn earlier(filter: &str, is_wider: bool, log: &LogDescriptor, commits: &[(u64, u64)]) -> Earlier<Node> {
    let (filter, copies) = (Filter::parse(filter).unwrap(), Node::with(log, commits, &[]));
    Earlier { is_narrower: Some(&filter) != log.filter(), filter, is_wider, copies }
}

fn floor(filter: &str, seq: u64) -> Floor {
    Floor { filter: Filter::parse(filter).unwrap(), through: at(seq) }
}

#[test]
fn what_came_under_another_filter_is_left_out_and_stays_where_it_is() {
    let log = log(1, ">");
    let narrow = [earlier("a.>", false, &log, &[(3, 15), (4, 20)])];
    let mut node = Node::with(&log, &[], &[20]);
    // The second one was written and not committed.
    node.finds.borrow_mut().push(vec![38, 43]);
    let standing = node.load_behind(&narrow, &log, false);
    assert_eq!((standing.cursor, standing.state_seq), (Cursor { local: LocalSeq(20), ..Cursor::default() }, 0));
    assert_eq!(standing.floors, [floor("a.>", 40)]);
    assert_eq!(standing.found.since(at(0)).collect::<Vec<_>>(), [(at(43), LocalSeq(21))]);
    assert!(standing.found.fixed);
    // Until this one has come as far.
    node.commit(&log, &[(3, 25)]);
    let mut node = Node { held: vec![(20, at(0)), (25, at(0))], ..node };
    let standing = node.load_behind(&narrow, &log, false);
    assert_eq!((standing.cursor, standing.floors.len()), (cursor(3, 25), 1));
    assert_eq!(standing.found.since(at(0)).next(), Some((at(43), LocalSeq(21))), "it is looked for behind both");
    node.commit(&log, &[(4, 25)]);
    let standing = node.load_behind(&narrow, &log, false);
    assert!(standing.floors.is_empty() && !standing.found.fixed);
    assert!(narrow[0].copies.commits.borrow().is_empty(), "nobody needs it any more");
}

#[test]
fn where_a_wider_filter_ended_is_remembered_for_when_it_is_back() {
    let log = log(1, "a.>");
    let wide = earlier("a.x", true, &log, &[(3, 15), (4, 20)]);
    let node = Node::with(&log, &[(4, 20)], &[20]);
    assert!(node.load_behind(std::slice::from_ref(&wide), &log, false).floors.is_empty());
    let kept: Vec<_> = wide.copies.commits.borrow().iter().map(|(_, commit)| commit.cursor).collect();
    assert_eq!(kept, [cursor(4, 20)]);
    // It goes on there, without what came meanwhile, and looks for records behind its own end too.
    let narrow = earlier("a.x", false, &log, &[(9, 50)]);
    let back = Node { held: vec![(20, at(0)), (50, at(0))], ..wide.copies };
    back.finds.borrow_mut().push(vec![41, 91]);
    let standing = back.load_behind(&[narrow], &log, false);
    assert_eq!(
        (standing.cursor, standing.floors),
        (Cursor { local: LocalSeq(50), ..cursor(4, 20) }, vec![floor("a.x", 90)])
    );
    assert_eq!(standing.found.since(at(0)).collect::<Vec<_>>(), [(at(91), LocalSeq(21))]);
}

#[test]
fn what_comes_first_in_a_queue_tells_only_of_the_filter_that_it_came_under() {
    let log = log(1, ">");
    let node = Node { drops_consumed: true, left: 1, ..Node::with(&log, &[], &[20]) };
    let before =
        |filter, seq: u64| Floor { through: Position { time: (seq + 1) * 10, ..at(seq) }, ..floor(filter, seq) };
    let floors = |first, earlier: &[Earlier<Node>]| {
        *node.finds.borrow_mut() = vec![vec![first]];
        node.load_behind(earlier, &log, false).floors
    };
    let (b, c) = (|| earlier("b.>", false, &log, &[(4, 20)]), || earlier("c.>", false, &log, &[(3, 20)]));
    assert_eq!(floors(43, &[b()]), [floor("b.>", 40), before("b.>", 42)]);
    assert_eq!(floors(12, &[b()]), [floor("b.>", 40), before(">", 11)], "this one wrote it");
    assert_eq!(floors(43, &[b(), c()]), [floor("b.>", 40), floor("c.>", 30)]);
}

#[test]
fn the_local_stream_is_looked_at_until_nothing_more_arrives() {
    let log = log(1, ">");
    let looks = |finds: &[&[u64]], disturbed| {
        let node = Node::with(&log, &[], &[]);
        *node.finds.borrow_mut() = finds.iter().map(|find| find.to_vec()).collect();
        let found = node.load(&log, disturbed).found.len();
        (found, *node.rests.borrow())
    };
    assert_eq!(looks(&[&[]], false), (0, 0));
    assert_eq!(looks(&[&[]], true), (0, 1));
    assert_eq!(looks(&[&[1], &[1, 2], &[1, 2, 3]], false), (3, 3));
}

#[test]
fn a_closed_log_is_done_when_nothing_behind_the_cursor_is_left() {
    let state = |closed, head: Option<Head>| LogState {
        descriptor: log(1, ">"),
        closed,
        head,
        through: Position::default(),
        total: Total::default(),
        pending: None,
        consumed: false,
        settled: None,
    };
    assert!(!is_done(&state(false, Some(head(3))), &cursor(3, 1)));
    assert!(!is_done(&state(true, Some(head(3))), &cursor(2, 1)));
    assert!(is_done(&state(true, Some(head(3))), &cursor(3, 1)));
    assert!(is_done(&state(true, Some(head(3))), &cursor(9, 1)), "its author has forgotten the rest");
    assert!(is_done(&state(true, None), &Cursor::default()));
}

#[test]
fn nothing_has_preceded_the_first_message_that_a_stream_ever_had_whatever_was_taken_out_behind_it() {
    let log = log(1, "a.>");
    let node = Node::with(&log, &[(0, 5)], &[]);
    node.finds.borrow_mut().push(vec![7, 8]);
    assert!(node.load(&log, false).floors.is_empty());
}

#[test]
fn what_the_local_stream_lost_of_an_earlier_life_of_the_authors_is_said_once() {
    let old = log(1, ">");
    let next = |stream: &str| {
        let source = Source { stream: stream.to_owned(), created: 2, filter: Filter::parse(">").unwrap() };
        LogDescriptor::messages(old.author, 2, source)
    };
    let node = Node::with(&old, &[(0, 5), (1, 9)], &[5]);
    node.commits.borrow_mut().iter_mut().for_each(|(_, commit)| commit.cursor.total.items = commit.cursor.local.0);
    assert_eq!(node.load(&next("other"), false).bygone, 0, "the log of another stream may be under way");
    let standing = node.load(&next("s"), false);
    assert_eq!((standing.bygone, standing.cursor, standing.floors), (4, Cursor::default(), vec![]));
    assert_eq!(node.load(&next("s"), false).bygone, 0);
}

#[test]
fn a_record_right_after_the_checkpoint_of_a_queue_does_not_cover_its_predecessors() {
    let log = log(1, "a.>");
    let node = Node { drops_consumed: true, ..Node::with(&log, &[(1, 9)], &[9]) };
    node.finds.borrow_mut().push(vec![12, 13]);
    assert!(node.load(&log, false).floors.is_empty());
}
