//! Reads the records of another node key.

use rhio_core::id::PublicKey;
use serde::de::DeserializeOwned;

use super::subject::StateSubject;
use super::{StateError, StateStore};

impl StateStore {
    /// The JSON record on this subject under `node`.
    ///
    /// # Errors
    /// When NATS does not reply, or the record is damaged.
    pub async fn record_of<T: DeserializeOwned>(
        &self,
        node: PublicKey,
        subject: &StateSubject,
    ) -> Result<Option<T>, StateError> {
        let Some(((seq, _), payload)) = self.last_message(&subject.of(node)).await? else { return Ok(None) };
        serde_json::from_slice(&payload).map(Some).map_err(|error| self.damaged(seq, error.to_string()))
    }
}
