//! Writes in order, with many in flight.

use std::collections::VecDeque;

use rhio_crdt::Write;

use crate::collection::{Collection, Ticket};
use crate::error::Error;
use crate::request::Written;

/// Two of the worker's batches, so that it always finds a full one. The rest of its queue is left to other clients.
const MAX_IN_FLIGHT: usize = 1024;

/// Runs a sequence of writes. They are not atomic: each succeeds or fails alone.
#[derive(Debug)]
pub struct Batch<'a, T, I> {
    collection: &'a Collection,
    writes: I,
    in_flight: VecDeque<(T, Result<Ticket, Error>)>,
}

impl Collection {
    /// A batch of writes, each with a label. An error in place of a write becomes its result.
    pub fn batch<T, I: Iterator<Item = (T, Result<Write, Error>)>>(&self, writes: I) -> Batch<'_, T, I> {
        Batch { collection: self, writes, in_flight: VecDeque::new() }
    }
}

impl<T, I: Iterator<Item = (T, Result<Write, Error>)>> Batch<'_, T, I> {
    /// The next write's label, and its result without the entity. After a status of 500 or above, drop the batch: any
    /// write without a result may have been applied.
    pub async fn next(&mut self) -> Option<(T, Result<Written, Error>)> {
        while self.in_flight.len() < MAX_IN_FLIGHT
            && let Some((label, write)) = self.writes.next()
        {
            let ticket = match write {
                Ok(write) => self.collection.submit(write, true).await,
                Err(error) => Err(error),
            };
            match ticket {
                // Each further write would wait for the same timeout.
                Err(error) if error.status >= 500 => return Some((label, Err(error))),
                ticket => self.in_flight.push_back((label, ticket)),
            }
        }
        let (label, ticket) = self.in_flight.pop_front()?;
        let written = match ticket {
            Ok(ticket) => self.collection.outcome(ticket).await,
            Err(error) => Err(error),
        };
        Some((label, written))
    }
}
