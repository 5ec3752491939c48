//! Appends to a log in a state stream that may have been deleted and created again, or purged, since it was looked at.
//!
//! Compare-and-set tells of that, but not at a log's first commit: it expects nothing before it, and a stream that has lost
//! everything agrees. So the descriptor, which was stored earlier, is looked at behind that commit, before the commit counts.
//! What is lost later takes the commit with it, and the next one is refused.

/// One commit on its way to a log, or to a copy of one.
pub trait PendingCommit {
    /// Why the state stream does not answer, or refuses.
    type Error;

    /// Appends it behind the message with this number, 0 for none (compare-and-set). Returns its own number.
    fn append(&self, expected: u64) -> impl Future<Output = Result<u64, Self::Error>>;

    /// Whether the state stream has the log's descriptor.
    fn is_described(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Stores the descriptor, unless it is there.
    fn describe(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Drops it again, by the number that it was given.
    fn withdraw(&self, seq: u64) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Appends to an own log. `None` when the state stream has lost the log: another process may have signed this number, and the
/// logs are gone that this one goes on from. The operation must not leave the node then, and the author recovers.
///
/// # Errors
/// When the state stream does not answer, or refuses.
pub async fn to_own<P: PendingCommit>(commit: &P, expected: u64) -> Result<Option<u64>, P::Error> {
    let seq = commit.append(expected).await?;
    if expected == 0 && !commit.is_described().await? {
        commit.withdraw(seq).await?;
        return Ok(None);
    }
    Ok(Some(seq))
}

/// Appends to a copy. Copies are found by their descriptors: without one, the next session would not know what this one did.
///
/// # Errors
/// When the state stream does not answer, or refuses.
pub async fn to_copy<P: PendingCommit>(commit: &P, expected: u64) -> Result<u64, P::Error> {
    let seq = commit.append(expected).await?;
    if expected == 0 {
        commit.describe().await?;
    }
    Ok(seq)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// A state stream with the descriptor of an empty log, which loses everything before one request.
    struct Node {
        lost_before: u32,
        requests: Cell<u32>,
        described: Cell<bool>,
        last: Cell<u64>,
    }

    impl Node {
        fn new(lost_before: u32) -> Self {
            Self { lost_before, requests: Cell::new(0), described: Cell::new(true), last: Cell::new(0) }
        }

        fn asked(&self) -> &Self {
            if self.requests.replace(self.requests.get() + 1) == self.lost_before {
                self.described.set(false);
                self.last.set(0);
            }
            self
        }
    }

    impl PendingCommit for Node {
        type Error = ();

        async fn append(&self, expected: u64) -> Result<u64, ()> {
            if self.asked().last.get() != expected {
                return Err(());
            }
            self.last.set(expected + 1);
            Ok(expected + 1)
        }

        async fn is_described(&self) -> Result<bool, ()> {
            Ok(self.asked().described.get())
        }

        async fn describe(&self) -> Result<(), ()> {
            self.asked().described.set(true);
            Ok(())
        }

        async fn withdraw(&self, _seq: u64) -> Result<(), ()> {
            self.asked().last.set(0);
            Ok(())
        }
    }

    fn now<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => panic!("nothing is waited for"),
        }
    }

    #[test]
    fn an_author_notices_a_lost_log_whenever_it_was_lost() {
        for node in [Node::new(0), Node::new(1)] {
            assert_eq!((now(to_own(&node, 0)), node.last.get()), (Ok(None), 0));
        }
        let node = Node::new(2);
        assert_eq!((now(to_own(&node, 0)), now(to_own(&node, 1))), (Ok(Some(1)), Err(())));
    }

    #[test]
    fn a_copy_never_grows_without_its_descriptor() {
        let node = Node::new(0);
        assert_eq!((now(to_copy(&node, 0)), node.described.get()), (Ok(1), true));
        for node in [Node::new(1), Node::new(2)] {
            assert_eq!((now(to_copy(&node, 0)), now(to_copy(&node, 1))), (Ok(1), Err(())));
        }
    }

    #[test]
    fn later_commits_take_one_request_each() {
        let node = Node { last: Cell::new(1), ..Node::new(u32::MAX) };
        assert_eq!((now(to_own(&node, 1)), now(to_copy(&node, 2)), node.requests.get()), (Ok(Some(2)), Ok(3), 2));
    }
}
