use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, OpHash};
use rhio_core::log::descriptor::Source;
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::subject::Filter;

use super::*;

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

/// A fake state stream and destination.
#[derive(Default)]
struct Node {
    known: Vec<LogDescriptor>,
    commits: RefCell<Vec<(LogId, Committed)>>,
    /// The destination sequences that hold a record, each with its source position.
    stored: Vec<(u64, Position)>,
    /// The results of successive scans. The last one repeats.
    scans: RefCell<Vec<Vec<u64>>>,
    waits: RefCell<usize>,
    drops_consumed: bool,
    /// The first sequence of a destination with short retention.
    first: Option<u64>,
    is_whole: bool,
    /// The number of messages removed before those that a scan finds.
    left: u64,
    max_overtaking_jobs: usize,
}

impl Node {
    /// A node with these `(operation, destination sequence)` commits of one log.
    fn with(log: &LogDescriptor, commits: &[(u64, u64)], stored: &[u64]) -> Self {
        let mut node = Self { known: vec![log.clone()], ..Self::default() };
        node.commit(log, commits);
        node.stored = stored.iter().map(|local| (*local, Position::default())).collect();
        node
    }

    fn commit(&mut self, log: &LogDescriptor, commits: &[(u64, u64)]) {
        let mut all = self.commits.borrow_mut();
        for (op, local) in commits {
            let seq = all.len() as u64 + 1;
            all.push((log.id(), Committed { seq, time: seq, cursor: cursor(*op, *local) }));
        }
    }

    fn load(&self, log: &LogDescriptor, interrupted: bool) -> ResumePoint {
        self.load_with_earlier(&[], log, interrupted)
    }

    /// Loads the resume point of a subscription with earlier filters.
    fn load_with_earlier(
        &self,
        earlier: &[EarlierSubscription<Self>],
        log: &LogDescriptor,
        interrupted: bool,
    ) -> ResumePoint {
        match pin!(load(self, earlier, self, log, interrupted)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(resumed)) => resumed,
            Poll::Pending => panic!("the fakes never return Pending"),
        }
    }
}

impl Copies for Node {
    type Error = !;

    async fn known(&self) -> Result<Vec<LogDescriptor>, !> {
        Ok(self.known.clone())
    }

    async fn last(&self, log: &LogDescriptor) -> Result<Option<Committed>, !> {
        Ok(self.all(log).await?.pop())
    }

    async fn all(&self, log: &LogDescriptor) -> Result<Vec<Committed>, !> {
        let commits = self.commits.borrow();
        Ok(commits.iter().filter(|(of, _)| *of == log.id()).map(|(_, commit)| *commit).collect())
    }

    async fn repeat(&self, log: &LogDescriptor, commit: u64, end: u64) -> Result<Option<u64>, !> {
        let all = self.all(log).await?;
        assert_eq!(all.last().map(|last| last.seq), Some(end), "compare-and-set on the last commit");
        let Some(again) = all.into_iter().find(|other| other.seq == commit) else { return Ok(None) };
        let seq = self.commits.borrow().len() as u64 + 1;
        self.commits.borrow_mut().push((log.id(), Committed { seq, time: seq, ..again }));
        Ok(Some(seq))
    }

    async fn forget(&self, log: &LogDescriptor, end: u64) -> Result<(), !> {
        self.commits.borrow_mut().retain(|(of, commit)| *of != log.id() || commit.seq > end);
        Ok(())
    }

    async fn retire(&self, log: &LogDescriptor, end: u64) -> Result<(), !> {
        self.forget(log, end).await
    }
}

impl LocalStream for Node {
    type Error = !;

    async fn holds(
        &self,
        _log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        _committed: u64,
    ) -> Result<bool, !> {
        Ok(self.stored.iter().any(|(number, reach)| *number == local.0 && reach.seq <= through.seq))
    }

    /// Every found record has the subject `a.x`.
    async fn find(
        &self,
        _log: &LogDescriptor,
        after: LocalSeq,
        watermarks: &[Watermark],
    ) -> Result<(FoundRecords, Option<Position>), !> {
        let mut scans = self.scans.borrow_mut();
        let mut now = if scans.len() > 1 { scans.remove(0) } else { scans.first().cloned().unwrap_or_default() };
        now.retain(|seq| !watermarks.iter().any(|watermark| watermark.holds(at(*seq), b"a.x")));
        let mut found = FoundRecords::default();
        (1..).zip(&now).for_each(|(n, seq)| found.push_at(b"a.x", at(*seq), LocalSeq(after.0 + self.left + n)));
        Ok((found, now.first().map(|seq| at(*seq))))
    }

    async fn rest(&self) -> Result<(), !> {
        *self.waits.borrow_mut() += 1;
        Ok(())
    }

    async fn drops_soon(&self, after: LocalSeq) -> Result<bool, !> {
        Ok(self.drops_consumed || self.first.is_some_and(|first| first > after.next().0))
    }

    async fn is_whole(&self) -> Result<bool, !> {
        Ok(self.is_whole)
    }

    fn max_overtaking_jobs(&self) -> usize {
        self.max_overtaking_jobs
    }
}

#[test]
fn confirmed_commit_is_the_checkpoint() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 5), (1, 9)], &[9]);
    let resumed = node.load(&log, false);
    assert_eq!((resumed.cursor, resumed.state_seq), (cursor(1, 9), 2));
    assert!(resumed.watermarks.is_empty() && resumed.found.is_empty());
    assert_eq!((node.commits.borrow().len(), *node.waits.borrow()), (2, 0));
}

#[test]
fn rollback_appends_the_last_confirmed_commit_again() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 5), (1, 9), (2, 12)], &[5, 9]);
    let resumed = node.load(&log, false);
    assert_eq!((resumed.cursor, resumed.state_seq), (cursor(1, 9), 4));
    assert_eq!(node.commits.borrow().last().unwrap().1.cursor, cursor(1, 9));
}

#[test]
fn refuted_commit_also_refutes_later_operations() {
    let log = log(1, ">");
    let node = Node::with(&log, &[(0, 3), (1, 6), (2, 8), (1, 7)], &[3, 6, 8]);
    assert_eq!(node.load(&log, false).cursor, cursor(0, 3));
}

#[test]
fn a_record_beyond_a_lost_commit_does_not_cover_those_before_it() {
    let log = log(1, "a.>");
    let node = Node { left: 6, drops_consumed: true, ..Node::with(&log, &[(0, 5)], &[]) };
    node.scans.borrow_mut().push(vec![7, 8]);
    assert!(node.load(&log, false).watermarks.is_empty());
}

#[test]
fn without_a_checkpoint_the_first_found_record_sets_the_watermark() {
    let log = log(1, "a.>");
    let watermark = |seq| Watermark { filter: Filter::parse("a.>").unwrap(), through: at(seq) };
    let node = Node { left: 6, ..Node::with(&log, &[(1, 5)], &[]) };
    node.scans.borrow_mut().push(vec![7, 8]);
    let resumed = node.load(&log, false);
    assert_eq!((resumed.cursor, resumed.state_seq), (Cursor::default(), 0));
    assert!(node.commits.borrow().is_empty(), "unconfirmed commits are deleted");
    let expected = Watermark { through: Position { time: 70, ..at(6) }, ..watermark(6) };
    assert_eq!(resumed.watermarks, std::slice::from_ref(&expected));
    // An unknown log, then a known log without commits.
    let unknown = Node { known: vec![], ..node };
    assert_eq!(unknown.load(&log, false).watermarks, std::slice::from_ref(&expected));
    let fresh = Node { known: vec![log.clone()], ..unknown };
    assert!(fresh.load(&log, false).watermarks.is_empty());
    let queue = Node { drops_consumed: true, ..fresh };
    assert_eq!(queue.load(&log, false).watermarks, [expected]);
    // Nothing was ever removed, so the earlier records went to a previous incarnation of the destination.
    let whole = Node { is_whole: true, ..queue };
    assert!(whole.load(&log, false).watermarks.is_empty());
}

#[test]
fn records_evicted_after_the_checkpoint_count_as_stored() {
    let log = log(1, "a.>");
    let before_first = |first| {
        let node = Node { first: Some(first), left: 1, ..Node::with(&log, &[(1, 9)], &[9]) };
        node.scans.borrow_mut().push(vec![31, 32]);
        node.load(&log, false).watermarks
    };
    assert_eq!(before_first(11), [Watermark { through: Position { time: 310, ..at(30) }, ..watermark("a.>", 30) }]);
    assert!(before_first(10).is_empty(), "nothing was evicted, so earlier records are missing");
}

#[test]
fn missing_jobs_count_as_consumed_only_before_more_than_can_overtake_one() {
    let log = log(1, "a.>");
    let watermarks = |found: &[u64]| {
        let queue = Node { drops_consumed: true, left: 1, max_overtaking_jobs: 2, ..Node::with(&log, &[(1, 9)], &[9]) };
        queue.scans.borrow_mut().push(found.to_vec());
        queue.load(&log, false).watermarks.iter().map(|watermark| watermark.through.seq.0).collect::<Vec<_>>()
    };
    assert_eq!(watermarks(&[31, 32, 33]), [30]);
    assert!(watermarks(&[31, 32]).is_empty());
    assert!(watermarks(&[31, 32, 31, 5]).is_empty(), "an application has republished two");
}

#[test]
fn related_log_contributes_its_watermark_and_destination_sequence() {
    let (old, new, elsewhere) = (log(1, "a.>"), log(2, ">"), log(3, "b.x"));
    let mut node = Node::with(&old, &[(4, 20)], &[]);
    node.known.extend([new.clone(), elsewhere]);
    node.commit(&new, &[(0, 20)]);
    // The old log wrote the record at 20, whose source position is beyond the new log's checkpoint.
    node.stored = vec![(20, at(40))];
    let resumed = node.load(&new, false);
    assert_eq!(resumed.cursor, cursor(0, 20));
    assert_eq!(resumed.watermarks, [Watermark { filter: Filter::parse("a.>").unwrap(), through: at(40) }]);
    // A log that is further behind inherits the other log's destination sequence.
    let mut node = Node::with(&old, &[(4, 20)], &[20]);
    node.known.push(new.clone());
    assert_eq!(node.load(&new, false).cursor, Cursor { local: LocalSeq(20), ..Cursor::default() });
}

/// An earlier subscription with these commits of `log`.
fn earlier(filter: &str, is_wider: bool, log: &LogDescriptor, commits: &[(u64, u64)]) -> EarlierSubscription<Node> {
    let (filter, copies) = (Filter::parse(filter).unwrap(), Node::with(log, commits, &[]));
    EarlierSubscription { is_narrower: Some(&filter) != log.filter(), filter, is_wider, copies }
}

fn watermark(filter: &str, seq: u64) -> Watermark {
    Watermark { filter: Filter::parse(filter).unwrap(), through: at(seq) }
}

#[test]
fn records_from_an_earlier_filter_are_skipped_and_kept() {
    let log = log(1, ">");
    let narrow = [earlier("a.>", false, &log, &[(3, 15), (4, 20)])];
    let mut node = Node::with(&log, &[], &[20]);
    // The second one was written and not committed.
    node.scans.borrow_mut().push(vec![38, 43]);
    let resumed = node.load_with_earlier(&narrow, &log, false);
    assert_eq!((resumed.cursor, resumed.state_seq), (Cursor { local: LocalSeq(20), ..Cursor::default() }, 0));
    assert_eq!(resumed.watermarks, [watermark("a.>", 40)]);
    assert_eq!(resumed.found.since(at(0)).collect::<Vec<_>>(), [(at(43), LocalSeq(21))]);
    assert!(resumed.found.fixed);
    // The watermark applies until the current subscription catches up.
    node.commit(&log, &[(3, 25)]);
    let mut node = Node { stored: vec![(20, at(0)), (25, at(0))], ..node };
    let resumed = node.load_with_earlier(&narrow, &log, false);
    assert_eq!((resumed.cursor, resumed.watermarks.len()), (cursor(3, 25), 1));
    assert_eq!(resumed.found.since(at(0)).next(), Some((at(43), LocalSeq(21))), "scans from the earlier checkpoint");
    node.commit(&log, &[(4, 25)]);
    let resumed = node.load_with_earlier(&narrow, &log, false);
    assert!(resumed.watermarks.is_empty() && !resumed.found.fixed);
    assert!(narrow[0].copies.commits.borrow().is_empty(), "superseded commits are retired");
}

#[test]
fn wider_filter_keeps_its_last_checkpoint() {
    let log = log(1, "a.>");
    let wide = earlier("a.x", true, &log, &[(3, 15), (4, 20)]);
    let node = Node::with(&log, &[(4, 20)], &[20]);
    assert!(node.load_with_earlier(std::slice::from_ref(&wide), &log, false).watermarks.is_empty());
    let kept: Vec<_> = wide.copies.commits.borrow().iter().map(|(_, commit)| commit.cursor).collect();
    assert_eq!(kept, [cursor(4, 20)]);
    // The wider filter resumes and scans from its own checkpoint, and skips what the narrower one replicated.
    let narrow = earlier("a.x", false, &log, &[(9, 50)]);
    let back = Node { stored: vec![(20, at(0)), (50, at(0))], ..wide.copies };
    back.scans.borrow_mut().push(vec![41, 91]);
    let resumed = back.load_with_earlier(&[narrow], &log, false);
    assert_eq!(
        (resumed.cursor, resumed.watermarks),
        (Cursor { local: LocalSeq(50), ..cursor(4, 20) }, vec![watermark("a.x", 90)])
    );
    assert_eq!(resumed.found.since(at(0)).collect::<Vec<_>>(), [(at(91), LocalSeq(21))]);
}

#[test]
fn first_record_of_a_queue_covers_only_its_writers_filter() {
    let log = log(1, ">");
    let node = Node { drops_consumed: true, left: 1, ..Node::with(&log, &[], &[20]) };
    let before = |filter, seq: u64| Watermark {
        through: Position { time: (seq + 1) * 10, ..at(seq) },
        ..watermark(filter, seq)
    };
    let watermarks = |first, earlier: &[EarlierSubscription<Node>]| {
        *node.scans.borrow_mut() = vec![vec![first]];
        node.load_with_earlier(earlier, &log, false).watermarks
    };
    let (b, c) = (|| earlier("b.>", false, &log, &[(4, 20)]), || earlier("c.>", false, &log, &[(3, 20)]));
    assert_eq!(watermarks(43, &[b()]), [watermark("b.>", 40), before("b.>", 42)]);
    assert_eq!(watermarks(12, &[b()]), [watermark("b.>", 40), before(">", 11)], "the current subscription wrote it");
    assert_eq!(watermarks(43, &[b(), c()]), [watermark("b.>", 40), watermark("c.>", 30)]);
}

#[test]
fn destination_is_rescanned_until_stable() {
    let log = log(1, ">");
    let scan = |scans: &[&[u64]], interrupted| {
        let node = Node::with(&log, &[], &[]);
        *node.scans.borrow_mut() = scans.iter().map(|find| find.to_vec()).collect();
        let found = node.load(&log, interrupted).found.len();
        (found, *node.waits.borrow())
    };
    assert_eq!(scan(&[&[]], false), (0, 0));
    assert_eq!(scan(&[&[]], true), (0, 1));
    assert_eq!(scan(&[&[1], &[1, 2], &[1, 2, 3]], false), (3, 3));
}

#[test]
fn closed_log_is_done_once_the_checkpoint_reaches_its_head() {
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
    assert!(is_done(&state(true, Some(head(3))), &cursor(9, 1)), "the author lost the later operations");
    assert!(is_done(&state(true, None), &Cursor::default()));
}

#[test]
fn record_at_the_first_destination_sequence_sets_no_watermark() {
    let log = log(1, "a.>");
    let node = Node::with(&log, &[(0, 5)], &[]);
    node.scans.borrow_mut().push(vec![7, 8]);
    assert!(node.load(&log, false).watermarks.is_empty());
}

#[test]
fn losses_from_an_earlier_incarnation_are_reported_once() {
    let old = log(1, ">");
    let next = |stream: &str| {
        let source = Source { stream: stream.to_owned(), created: 2, filter: Filter::parse(">").unwrap() };
        LogDescriptor::messages(old.author, 2, source)
    };
    let node = Node::with(&old, &[(0, 5), (1, 9)], &[5]);
    node.commits.borrow_mut().iter_mut().for_each(|(_, commit)| commit.cursor.total.items = commit.cursor.local.0);
    assert_eq!(node.load(&next("other"), false).bygone, 0, "another stream's log may still be active");
    let resumed = node.load(&next("s"), false);
    assert_eq!((resumed.bygone, resumed.cursor, resumed.watermarks), (4, Cursor::default(), vec![]));
    assert_eq!(node.load(&next("s"), false).bygone, 0);
}

#[test]
fn a_record_right_after_the_checkpoint_of_a_queue_does_not_cover_its_predecessors() {
    let log = log(1, "a.>");
    let node = Node { drops_consumed: true, ..Node::with(&log, &[(1, 9)], &[9]) };
    node.scans.borrow_mut().push(vec![12, 13]);
    assert!(node.load(&log, false).watermarks.is_empty());
}
