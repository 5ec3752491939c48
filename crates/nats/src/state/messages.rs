//! Reads what the stream holds under a filter: with a consumer, or message by message where the stream or the account has
//! as many consumers as it may.

use crate::raw::js::GetRequest;
use crate::reader::single::get;
use crate::reader::{ReadError, Scanned};
use crate::scan::Scan;

use super::StateStore;

/// Messages in their order, up to the stream's end.
pub(super) enum Messages {
    /// Many at a time.
    Scan(Box<Scan>),
    /// One at a time: those under a filter, from a number on.
    Singly(String, u64),
}

impl StateStore {
    /// Begins to read those under a filter, from a place in the stream on.
    pub(super) async fn messages(&self, filter: &str, from: u64) -> Result<Messages, ReadError> {
        match Scan::open(&self.client, &self.stream, filter, from, false).await {
            Err(error) if error.lacks_consumers() => Ok(Messages::Singly(filter.to_owned(), from)),
            scan => Ok(Messages::Scan(Box::new(scan?))),
        }
    }
}

impl Messages {
    /// The next one; `None` at the end.
    pub async fn next(&mut self, state: &StateStore) -> Result<Option<Scanned>, ReadError> {
        match self {
            Self::Scan(scan) => scan.next().await,
            Self::Singly(filter, next) => {
                let question = GetRequest { seq: *next, filter: Some(filter.as_str()) };
                let found = get(&state.client, &state.name, question).await?;
                *next = found.as_ref().map_or(*next, |found| found.seq + 1);
                Ok(found.map(Scanned::from))
            }
        }
    }
}
