//! Asks a subscription's task which objects it knows of: only the task has them.

use rhio_core::catalog::landing::{Listed, Plan};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tokio::sync::{Mutex, mpsc, oneshot};

/// Questions that wait; more wait outside.
const BACKLOG: usize = 4;

/// Objects, and where the next page begins.
pub type Page = (Vec<Listed>, Option<usize>);

/// What is asked.
#[derive(Debug)]
pub enum Query {
    /// One page, as [`Plan::page`] has it: from where, how much at most, and who is told.
    Page(usize, usize, oneshot::Sender<Page>),
    /// A key under which this content is here.
    Find(BlobHash, oneshot::Sender<Option<ObjectKey>>),
}

impl Query {
    /// Answers it.
    pub fn answer(self, plan: &Plan) {
        // Whoever asked may have gone.
        match self {
            Self::Page(from, max, answer) => drop(answer.send(plan.page(from, max))),
            Self::Find(hash, answer) => drop(answer.send(plan.find(&hash).cloned())),
        }
    }
}

/// The way to the task.
#[derive(Debug)]
pub struct QueryHandle {
    ask: mpsc::Sender<Query>,
    /// Held by the task while it can answer.
    pub questions: Mutex<mpsc::Receiver<Query>>,
}

impl Default for QueryHandle {
    fn default() -> Self {
        let (ask, questions) = mpsc::channel(BACKLOG);
        Self { ask, questions: Mutex::new(questions) }
    }
}

impl QueryHandle {
    /// Asks for a page. Waits while the task can't answer, so it needs a deadline. `None` when the task is gone.
    pub async fn page(&self, from: usize, max: usize) -> Option<Page> {
        let (answer, page) = oneshot::channel();
        self.ask.send(Query::Page(from, max, answer)).await.ok()?;
        page.await.ok()
    }

    /// Asks for a key under which an object of the author's with this content is here. Waits like [`page`](Self::page).
    pub async fn find(&self, hash: BlobHash) -> Option<ObjectKey> {
        let (answer, key) = oneshot::channel();
        self.ask.send(Query::Find(hash, answer)).await.ok()?;
        key.await.ok()?
    }
}
