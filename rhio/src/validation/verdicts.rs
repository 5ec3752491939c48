//! Gives the router the verdicts: whether a majority of the voters found some content valid. The votes are stored in a
//! built-in collection, which a reload can add or remove, so this looks it up for each use.

use std::future::pending;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use rhio_collections::votes::{self, Votes};
use rhio_collections::{Change, Collections};
use rhio_core::id::BlobHash;
use rhio_router::{Verdict, Verdicts};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// How many changes a listener may fall behind before it has to look up everything again.
const BACKLOG: usize = 4096;

pub struct VerdictSource {
    /// Weak, because the router holds this source and the collections hold the router's connections.
    collections: Weak<Collections>,
    changes: broadcast::Sender<Option<BlobHash>>,
}

impl VerdictSource {
    pub fn new(collections: &Arc<Collections>) -> Self {
        Self { collections: Arc::downgrade(collections), changes: broadcast::Sender::new(BACKLOG) }
    }

    pub fn votes(&self) -> Option<Votes> {
        Votes::of(&*self.collections.upgrade()?)
    }

    /// Runs until it is dropped.
    pub async fn forward_changes(&self) {
        let Some(collections) = self.collections.upgrade() else { return };
        let mut names = collections.names();
        loop {
            names.mark_unchanged();
            tokio::select! {
                () = self.follow(&collections) => {}
                Ok(()) = names.changed() => {}
            }
        }
    }

    async fn follow(&self, collections: &Collections) {
        if let Some(collection) = collections.get(votes::NAME) {
            let mut changes = collection.changes();
            // The voters may have changed, and changes before the subscription were missed.
            let mut change = None;
            loop {
                let _ = self.changes.send(change);
                change = match changes.recv().await {
                    Ok(Change::Entity(id)) => id.parse().ok(),
                    Ok(Change::Reset) | Err(RecvError::Lagged(_)) => None,
                    Err(RecvError::Closed) => break,
                };
            }
        }
        pending().await
    }
}

impl Verdicts for VerdictSource {
    fn verdicts(&self, hashes: Vec<BlobHash>) -> BoxFuture<'static, Result<Vec<Verdict>, String>> {
        let votes = self.votes();
        Box::pin(async move {
            let votes = votes.ok_or("there is no 'validation' section")?;
            let verdicts = votes.verdicts(&hashes).await.map_err(|error| error.message)?;
            let convert = |verdict| match verdict {
                votes::Verdict::Valid => Verdict::Valid,
                votes::Verdict::Invalid => Verdict::Invalid,
                votes::Verdict::Undecided => Verdict::Undecided,
            };
            Ok(verdicts.into_iter().map(convert).collect())
        })
    }

    fn changes(&self) -> broadcast::Receiver<Option<BlobHash>> {
        self.changes.subscribe()
    }
}
