//! The receipts that a node keeps as an author or forwards as a replica, and the records behind its own.

use bytes::Bytes;
use serde::Serialize;

use super::subject::{StatePattern, StateSubject};
use super::{StateError, StateStore};

impl StateStore {
    /// Every stored receipt.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn receipts(&self) -> Result<Vec<Bytes>, StateError> {
        self.last_of_each(&StatePattern::Receipts.of(self.node)).await
    }

    /// Stores a receipt in place of the one with this name.
    ///
    /// # Errors
    /// When NATS does not reply, or the stream is full.
    pub async fn put_receipt(&self, name: &str, receipt: &Bytes) -> Result<(), StateError> {
        self.replace(&StateSubject::Receipt(name.to_owned()), receipt).await
    }

    /// Stores a JSON record in place of whatever the subject has.
    ///
    /// # Errors
    /// When NATS does not reply, or the stream is full.
    pub async fn put_record(&self, subject: &StateSubject, value: &(impl Serialize + Sync)) -> Result<(), StateError> {
        self.replace(subject, &serde_json::to_vec(value).map_err(|error| self.failed(error))?.into()).await
    }

    /// Deletes every version of a subject. That also works while the stream is full.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn drop_subject(&self, subject: &StateSubject) -> Result<(), StateError> {
        self.stream.purge().filter(subject.of(self.node)).await.map(drop).map_err(|e| self.failed(e))
    }
}
