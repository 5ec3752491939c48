//! Appends to a log whose state stream may have been purged or re-created since it was last read.
//!
//! Compare-and-set detects this, except for a log's first commit: that one expects no predecessor, which an emptied
//! stream also satisfies. The descriptor is stored earlier, so it is checked after the first commit, before the commit
//! counts. A later loss removes the commit too, and the next append is rejected.

/// A commit to append to this node's own log, or to its copy of another author's.
pub trait PendingCommit {
    /// A failed or rejected state stream request.
    type Error;

    /// Appends the commit if the log's last state sequence is `expected`, 0 for an empty log. Returns the new sequence.
    fn append(&self, expected: u64) -> impl Future<Output = Result<u64, Self::Error>>;

    /// Whether the state stream has the log's descriptor.
    fn is_described(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Stores the descriptor if it is missing.
    fn describe(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Deletes the commit that was appended at `seq`.
    fn withdraw(&self, seq: u64) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Appends to this node's own log.
///
/// Returns `None` if the state stream has lost the log. Another process may have signed the same sequence number, and
/// the preceding logs are gone, so the author must recover instead of sending the operation.
///
/// # Errors
/// When a state stream request fails or is rejected.
pub async fn to_own<P: PendingCommit>(commit: &P, expected: u64) -> Result<Option<u64>, P::Error> {
    let seq = commit.append(expected).await?;
    if expected == 0 && !commit.is_described().await? {
        commit.withdraw(seq).await?;
        return Ok(None);
    }
    Ok(Some(seq))
}

/// Appends to a copy of another author's log. The first commit also stores the descriptor, without which the next
/// session could not find the copy.
///
/// # Errors
/// When a state stream request fails or is rejected.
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

    /// A state stream that holds an empty log's descriptor, and is wiped before request number `lost_before`.
    struct FakeState {
        lost_before: u32,
        requests: Cell<u32>,
        described: Cell<bool>,
        last: Cell<u64>,
    }

    impl FakeState {
        fn new(lost_before: u32) -> Self {
            Self { lost_before, requests: Cell::new(0), described: Cell::new(true), last: Cell::new(0) }
        }

        fn request(&self) -> &Self {
            if self.requests.replace(self.requests.get() + 1) == self.lost_before {
                self.described.set(false);
                self.last.set(0);
            }
            self
        }
    }

    impl PendingCommit for FakeState {
        type Error = ();

        async fn append(&self, expected: u64) -> Result<u64, ()> {
            if self.request().last.get() != expected {
                return Err(());
            }
            self.last.set(expected + 1);
            Ok(expected + 1)
        }

        async fn is_described(&self) -> Result<bool, ()> {
            Ok(self.request().described.get())
        }

        async fn describe(&self) -> Result<(), ()> {
            self.request().described.set(true);
            Ok(())
        }

        async fn withdraw(&self, _seq: u64) -> Result<(), ()> {
            self.request().last.set(0);
            Ok(())
        }
    }

    fn poll_ready<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => panic!("the fakes never return Pending"),
        }
    }

    #[test]
    fn author_detects_state_loss_at_every_step() {
        for node in [FakeState::new(0), FakeState::new(1)] {
            assert_eq!((poll_ready(to_own(&node, 0)), node.last.get()), (Ok(None), 0));
        }
        let node = FakeState::new(2);
        assert_eq!((poll_ready(to_own(&node, 0)), poll_ready(to_own(&node, 1))), (Ok(Some(1)), Err(())));
    }

    #[test]
    fn a_copy_never_grows_without_its_descriptor() {
        let node = FakeState::new(0);
        assert_eq!((poll_ready(to_copy(&node, 0)), node.described.get()), (Ok(1), true));
        for node in [FakeState::new(1), FakeState::new(2)] {
            assert_eq!((poll_ready(to_copy(&node, 0)), poll_ready(to_copy(&node, 1))), (Ok(1), Err(())));
        }
    }

    #[test]
    fn later_commits_take_one_request_each() {
        let node = FakeState { last: Cell::new(1), ..FakeState::new(u32::MAX) };
        assert_eq!(
            (poll_ready(to_own(&node, 1)), poll_ready(to_copy(&node, 2)), node.requests.get()),
            (Ok(Some(2)), Ok(3), 2)
        );
    }
}
