//! Gets the states that a read asks for, and renders them.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use rhio_crdt::{EntityState, Entry, Properties, check_import};
use serde::Serialize;
use serde_json::{Value, json};

use super::history::History;
use super::options::{Filter, ReadOptions, timestamp};
use crate::collection::Collection;
use crate::error::Error;

/// An entity in the requested view.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Found {
    pub id: String,
    /// Its resolved values; in the lossless view, an array of entries for each property.
    pub properties: Properties,
    /// The ETag of the folded state, without quotes.
    #[serde(skip)]
    pub version: String,
    /// Why an empty collection with the same definition would refuse its resolved values. Only on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import_error: Option<String>,
}

impl Found {
    pub(super) fn id_only(state: &EntityState) -> Option<Self> {
        state.exists().then(|| Self { id: state.id().to_owned(), ..Self::default() })
    }
}

/// The parsed options of a read.
pub(super) struct View {
    is_lossless: bool,
    checks_import: bool,
    filter: Filter,
}

impl View {
    pub fn new(collection: &Collection, options: &ReadOptions) -> Result<Self, Error> {
        let filter = Filter::parse(collection, options.author.as_deref(), options.at.as_deref())?;
        Ok(Self { is_lossless: options.lossless, checks_import: options.check_import, filter })
    }

    pub fn is_filtered(&self) -> bool {
        self.filter.author.is_some() || self.filter.at.is_some()
    }

    /// The fold of each entity's matching deltas.
    pub async fn states(&self, collection: &Collection, ids: &[String]) -> Result<Vec<Arc<EntityState>>, Error> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let states = collection.states(ids.to_vec()).await?;
        if !states.iter().any(|state| self.may_exclude(state)) {
            return Ok(states);
        }
        let applied = collection.applied().await?;
        let folds = states.into_iter().map(|state| async move {
            if self.may_exclude(&state) { self.fold(collection, state.id(), applied).await } else { Ok(state) }
        });
        try_join_all(folds).await
    }

    /// Whether the filter may exclude one of the entity's deltas.
    fn may_exclude(&self, state: &EntityState) -> bool {
        let Filter { author, at } = self.filter;
        !state.id().is_empty() && (author.is_some() || at.is_some_and(|at| at < state.latest_time()))
    }

    async fn fold(&self, collection: &Collection, id: &str, applied: u64) -> Result<Arc<EntityState>, Error> {
        let mut history = History::open(collection, Some(id), self.filter, 1..=applied).await?;
        let mut state = EntityState::default();
        let mut keys = HashSet::new();
        while let Some(batch) = history.next(usize::MAX).await? {
            for (_, delta) in batch {
                let is_twin = delta.key.is_some_and(|key| !keys.insert(key));
                state.apply(&delta, is_twin);
            }
        }
        Ok(Arc::new(state))
    }

    /// The entity; `None` if it does not exist.
    pub fn render(&self, collection: &Collection, state: &EntityState) -> Option<Found> {
        let definition = collection.definition();
        let properties = if self.is_lossless {
            let entries =
                |entries: Vec<Entry>| entries.into_iter().map(|entry| render_entry(collection, entry)).collect();
            state.lossless()?.into_iter().map(|(name, all)| (name, Value::Array(entries(all)))).collect()
        } else {
            state.resolved(&definition)?
        };
        let refusal = self.checks_import.then(|| check_import(&definition, state, collection.node()));
        let import_error = refusal.and_then(Result::err).map(|error| error.to_string());
        Some(Found { id: state.id().to_owned(), properties, version: state.etag(&definition), import_error })
    }
}

fn render_entry(collection: &Collection, entry: Entry) -> Value {
    json!({
        "value": entry.value,
        "op": entry.op,
        "author": entry.author,
        "node": collection.member_name(&entry.author),
        "time": timestamp(entry.time),
        "delta": entry.delta,
        "concurrent": entry.concurrent,
    })
}
