//! Erases an entity, and reports which members have confirmed that.

use std::time::Duration;

use rhio_crdt::{EntityState, Write};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::collection::Collection;
use crate::error::Error;
use crate::query::timestamp;
use crate::spec::Member;

/// How long an erasure waits for this site's own confirmation.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An entity's last erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Erasure {
    pub id: String,
    /// When it was erased, in RFC 3339.
    pub erased: String,
    /// The members whose streams no longer hold its earlier values.
    pub confirmed: Vec<String>,
    /// The other members.
    pub pending: Vec<String>,
}

impl Collection {
    /// Applies an erasing write. It returns once this site has confirmed, or with this site pending after 5 s.
    pub async fn erase(&self, write: Write) -> Result<Erasure, Error> {
        let id = write.id.clone();
        self.write(write).await?;
        let mut state = self.state(&id).await.map_err(Error::unknown_outcome)?;
        let confirming = async {
            while !state.is_confirmed_by(&self.node()) {
                sleep(POLL_INTERVAL).await;
                let Ok(newer) = self.state(&id).await else { return };
                state = newer;
            }
        };
        // Reads wait while the worker purges a long history. The last state then shows this site as pending.
        let _ = timeout(CONFIRM_TIMEOUT, confirming).await;
        self.describe_erasure(&id, &state).map_err(Error::unknown_outcome)
    }

    /// An entity's last erasure, or 404.
    pub async fn erasure(&self, id: &str) -> Result<Erasure, Error> {
        let state = self.state(id).await?;
        self.describe_erasure(id, &state)
    }

    fn describe_erasure(&self, id: &str, state: &EntityState) -> Result<Erasure, Error> {
        if state.epoch() == 0 {
            return Err(Error::not_found(format!("this site knows no erasure of entity '{id}'")));
        }
        let has_confirmed = |member: &Member| member.key.is_some_and(|key| state.is_confirmed_by(&key));
        let (confirmed, pending): (Vec<_>, Vec<_>) = self.members().into_iter().partition(has_confirmed);
        let [confirmed, pending] =
            [confirmed, pending].map(|members| members.into_iter().map(|member| member.name).collect());
        Ok(Erasure { id: id.to_owned(), erased: timestamp(state.epoch()), confirmed, pending })
    }
}
