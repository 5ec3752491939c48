//! Explains why an object in a catalog cannot be read, where the cause is at its author. The status of a subscriber
//! that does not store the object shows no error, so each explanation refers to the author's.

use rhio_core::object::ObjectKey;
use rhio_nats::state::RecordHandle;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_replication::status::diagnostic::ErrorCode;

use super::{CatalogObject, Router, Source, read};

const STALLED: &str = "the author does not publish changes of this bucket now, as when it was emptied; \
    if that was intended, run 'rhio confirm-deletes' at the author";
const BEHIND: &str = "the author has changes that it has not published; if this file is replaced more often than \
    's3.settle', lower that setting at the author";

impl Source {
    async fn unread_reason(&self, key: ObjectKey) -> Option<String> {
        match self {
            Self::Own(publication) => publication.failures.get(key.as_str()).map(|failure| failure.to_string()),
            Self::Subscribed(subscription) => {
                let reason =
                    move |replica: &CatalogReplica<RecordHandle>| replica.plan.unread_reason(&key).map(str::to_owned);
                read(subscription, reason).await.ok()?
            }
        }
    }

    /// Why the catalog may list a version that the author no longer has. Only the author reports its backlog.
    async fn staleness(&self) -> Option<&'static str> {
        let pending = match self {
            Self::Own(publication) => publication.view().borrow().as_ref()?.pending,
            Self::Subscribed(subscription) if subscription.provider() == Some(subscription.author) => {
                let pending = |replica: &CatalogReplica<RecordHandle>| replica.listed().map(|state| state.pending);
                read(subscription, pending).await.ok()??
            }
            Self::Subscribed(_) => return None,
        };
        pending.map_or(Some(STALLED), |changes| (changes > 0).then_some(BEHIND))
    }
}

impl Router {
    /// The cause and remedy to add to the error of a failed read. `None` while the author is offline, which that error
    /// says already.
    pub async fn explain_unavailable(&self, object: &CatalogObject) -> Option<String> {
        let CatalogObject { author, node, bucket, key, hash, .. } = object;
        if hash.is_some() && !self.is_author_online(object) {
            return None;
        }
        let (_, sources) = self.catalogs(Some(&author.to_string()), Some(bucket)).ok()?.pop()?;
        let source = sources.iter().find(|source| key.as_str().starts_with(source.prefix()))?;
        let mut clauses = Vec::new();
        if hash.is_some() {
            clauses.extend(source.staleness().await.map(str::to_owned));
        } else {
            clauses.extend(source.unread_reason(key.clone()).await);
            clauses.push(ErrorCode::ObjectUnreadable.remedy().to_owned());
        }
        clauses.push(format!("see `rhio status` on node '{node}'"));
        Some(clauses.join("; "))
    }
}
