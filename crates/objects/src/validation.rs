//! The interface to content validation, in which nodes vote on whether an object's content is valid. The router reports
//! the objects that need a vote (candidates), and receives the verdicts for subscriptions with `require: valid`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use tokio::sync::{broadcast, watch};

/// How many candidates a slow listener may fall behind before it has to scan, that is, list all candidates itself.
const QUEUE_LEN: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More than half vote valid.
    Valid,
    /// More than half vote invalid.
    Invalid,
    /// Neither.
    Undecided,
}

pub trait Verdicts: Send + Sync {
    /// One verdict per hash, or why they are unavailable.
    fn verdicts(&self, hashes: Vec<BlobHash>) -> BoxFuture<'static, Result<Vec<Verdict>, String>>;

    /// The hashes whose verdict may have changed. `None` and a lag mean that any may have.
    fn changes(&self) -> broadcast::Receiver<Option<BlobHash>>;
}

/// An object that this node publishes, has stored, or holds back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub author: PublicKey,
    /// The author's bucket.
    pub bucket: String,
    /// The author's key.
    pub key: ObjectKey,
    pub hash: BlobHash,
    pub size: u64,
    pub content_type: Option<String>,
    /// The local bucket and key; `None` while it is held back.
    pub local: Option<(String, String)>,
}

pub struct Validation {
    pub verdicts: watch::Sender<Option<Arc<dyn Verdicts>>>,
    pub candidates: broadcast::Sender<Option<Arc<Candidate>>>,
}

impl Default for Validation {
    fn default() -> Self {
        Self { verdicts: watch::Sender::new(None), candidates: broadcast::Sender::new(QUEUE_LEN) }
    }
}

impl Validation {
    /// Reports candidates. The iterator runs only if there is a listener.
    pub fn report(&self, candidates: impl IntoIterator<Item = Candidate>) {
        if self.candidates.receiver_count() > 0 {
            candidates.into_iter().for_each(|candidate| drop(self.candidates.send(Some(Arc::new(candidate)))));
        }
    }

    /// Sends `None`, so that listeners scan. The objects of a newly loaded bucket log are not reported one by one.
    pub fn catalog_loaded(&self) {
        let _ = self.candidates.send(None);
    }
}

impl Candidate {
    pub(crate) fn of(author: PublicKey, bucket: &str, put: &Put, local: Option<(String, String)>) -> Self {
        let Put { hash, size, .. } = *put;
        let content_type = put.attributes.get("content-type").map(str::to_owned);
        Self { author, bucket: bucket.to_owned(), key: put.key.clone(), hash, size, content_type, local }
    }
}
