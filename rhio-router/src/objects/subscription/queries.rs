//! Queries a subscription's worker, which alone has the list of objects.

use rhio_core::catalog::landing::{Listed, Plan};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tokio::sync::{Mutex, mpsc, oneshot};

const QUEUE_LEN: usize = 4;

/// Objects, and where the next page begins.
pub type Page = (Vec<Listed>, Option<usize>);

#[derive(Debug)]
pub enum Query {
    /// One [`Plan::page`]: its start and its maximum length.
    Page(usize, usize, oneshot::Sender<Page>),
    /// A key whose object has this content.
    Find(BlobHash, oneshot::Sender<Option<ObjectKey>>),
}

impl Query {
    pub fn answer(self, plan: &Plan) {
        // The requester may have timed out.
        match self {
            Self::Page(from, max, answer) => drop(answer.send(plan.page(from, max))),
            Self::Find(hash, answer) => drop(answer.send(plan.find(&hash).cloned())),
        }
    }
}

#[derive(Debug)]
pub struct QueryHandle {
    sender: mpsc::Sender<Query>,
    /// Locked by the worker while it can answer.
    pub receiver: Mutex<mpsc::Receiver<Query>>,
}

impl Default for QueryHandle {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_LEN);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl QueryHandle {
    /// Waits while the worker cannot answer, so the caller needs a timeout.
    pub async fn page(&self, from: usize, max: usize) -> Option<Page> {
        let (answer, page) = oneshot::channel();
        self.sender.send(Query::Page(from, max, answer)).await.ok()?;
        page.await.ok()
    }

    /// A key whose replica has this content. Waits like [`page`](Self::page).
    pub async fn find(&self, hash: BlobHash) -> Option<ObjectKey> {
        let (answer, key) = oneshot::channel();
        self.sender.send(Query::Find(hash, answer)).await.ok()?;
        key.await.ok()?
    }
}
