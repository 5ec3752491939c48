//! Reads from the catalog's history how the parts of a table have left an author with `move`. Keys are the author's.

use std::collections::HashMap;
use std::ops::ControlFlow;

use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::ObjectKey;
use rhio_nats::state::StateError;

use crate::catalog_reader::{EntryCursor, StoredHistory};
use crate::writer::destination::Destination;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// An application has deleted it. A move is never logged as a delete.
    Deleted,
    /// It was written before an earlier version of the marker.
    EarlierRun,
}

/// A part's last put or delete.
enum LastEntry {
    Put { earlier_markers: usize },
    Delete,
}

#[derive(Default)]
pub struct Departures {
    parts: HashMap<ObjectKey, LastEntry>,
    /// How many versions the marker has had.
    markers: usize,
    last_marker: Option<Put>,
}

impl Departures {
    pub async fn read(destination: &Destination, marker: &ObjectKey, folder: &str) -> Result<Self, StateError> {
        let Destination { cx, subscription, .. } = destination;
        let history = StoredHistory {
            state: &cx.state,
            author: subscription.author,
            bucket: &subscription.remote,
            subscription: subscription.id(),
        };
        let mut departures = Self::default();
        let visit = |entry: &CatalogEntry| {
            if entry.key().is_some_and(|key| key.as_str().starts_with(folder)) {
                departures.see(entry, marker);
            }
            ControlFlow::Continue(())
        };
        history.read(EntryCursor::default(), visit).await?;
        Ok(departures)
    }

    fn see(&mut self, entry: &CatalogEntry, marker: &ObjectKey) {
        match entry {
            CatalogEntry::Put(put) if put.key == *marker => {
                // A new epoch repeats it.
                self.markers += usize::from(self.last_marker.as_ref() != Some(put));
                self.last_marker = Some(put.clone());
            }
            CatalogEntry::Put(put) => {
                self.parts.insert(put.key.clone(), LastEntry::Put { earlier_markers: self.markers });
            }
            CatalogEntry::Delete(key) => {
                self.parts.insert(key.clone(), LastEntry::Delete);
            }
            CatalogEntry::Unread(_) | CatalogEntry::Complete => {}
        }
    }

    /// `None` for a part of the last run, and for one that the history lacks.
    pub fn of(&self, part: &ObjectKey) -> Option<Departure> {
        match self.parts.get(part)? {
            LastEntry::Delete => Some(Departure::Deleted),
            LastEntry::Put { earlier_markers } => (earlier_markers + 1 < self.markers).then_some(Departure::EarlierRun),
        }
    }
}
