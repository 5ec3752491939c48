//! Reads of a collection: entities, pages of ids and entities, and deltas.
//!
//! | module | job |
//! | --- | --- |
//! | `options` | what a caller asks for, and its parsed form |
//! | `ids` | walks the index in a stable order |
//! | `history` | reads the deltas that count |
//! | `view` | folds and renders entities |
//! | `expand` | replaces references |

mod expand;
mod history;
mod ids;
mod options;
mod view;

use std::time::Duration;

use rhio_crdt::{Delta, check_id, json_len};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::collection::Collection;
use crate::error::Error;

use history::History;
use ids::IdWalk;
pub(crate) use options::timestamp;
pub use options::{DeltaQuery, ListQuery, ReadOptions};
use options::{Filter, invalid_cursor};
pub use view::Found;
use view::View;

/// How long a query may take. Pages end much sooner, with a cursor.
const QUERY_TIMEOUT: Duration = Duration::from_secs(25);
/// States that are read at once.
const STATE_BATCH: usize = 256;
/// The same where each entity needs further reads, so that the page's deadline is checked often.
const SLOW_BATCH: usize = 8;
const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
const MAX_BYTES: usize = 512 * 1024;
/// After this, a page ends with a cursor, however short it is.
const PAGE_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct IdPage {
    /// The ids of existing entities.
    pub ids: Vec<String>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct EntityPage {
    /// The entities, in the order of [`Collection::ids`].
    pub entities: Vec<Found>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct DeltaPage {
    /// The deltas, in the order in which this site stored them.
    pub deltas: Vec<Value>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<String>,
}

/// Queries fail with 400 for a bad option, 503 while the collection is unavailable, and 504 after 25 s.
impl Collection {
    /// An entity; `None` if it is missing or deleted.
    pub async fn get(&self, id: &str, options: &ReadOptions) -> Result<Option<Found>, Error> {
        check_entity(id)?;
        let view = View::new(self, options)?;
        let reading = async {
            let states = view.states(self, &[id.to_owned()]).await?;
            let Some(found) = states.first().and_then(|state| view.render(self, state)) else { return Ok(None) };
            Ok(Some(if options.expand { expand::expand(self, &view, found).await? } else { found }))
        };
        if view.is_filtered() { self.on_index(|_| reading).await } else { bounded(reading).await }
    }

    /// A page of the ids of existing entities. Paging yields each id at most once, and every entity that exists throughout.
    /// Ids are sorted in a collection of up to about 10,000 entities; in a larger one, their order is fixed but arbitrary.
    pub async fn ids(&self, query: &ListQuery, options: &ReadOptions) -> Result<IdPage, Error> {
        let (found, next) = self.on_index(|_| self.entities(query, options, false)).await?;
        Ok(IdPage { ids: found.into_iter().map(|found| found.id).collect(), next })
    }

    /// A page of entities, with the guarantees of [`ids`](Self::ids).
    pub async fn list(&self, query: &ListQuery, options: &ReadOptions) -> Result<EntityPage, Error> {
        let (entities, next) = self.on_index(|_| self.entities(query, options, true)).await?;
        Ok(EntityPage { entities, next })
    }

    /// A page of the deltas that count: signed, from a member, each once, and without their invalid changes.
    pub async fn deltas(&self, query: &DeltaQuery) -> Result<DeltaPage, Error> {
        self.on_index(|applied| async move {
            let (filter, entity) = self.delta_filter(query)?;
            let from = query.cursor.as_deref().filter(|cursor| !cursor.is_empty());
            let from = from.map_or(Ok(1), str::parse).map_err(|_| invalid_cursor())?;
            let mut page = Page::new(query.limit, self.store().max_payload())?;
            let mut history = History::open(self, entity, filter, from..=applied).await?;
            while let Some(batch) = history.next(page.wanted()).await? {
                for (seq, delta) in batch {
                    if !page.push(self.describe(delta)) {
                        return Ok(DeltaPage { deltas: page.items, next: Some(seq.to_string()) });
                    }
                }
                if page.is_late() {
                    break;
                }
            }
            Ok(DeltaPage { deltas: page.items, next: history.remaining().map(|seq| seq.to_string()) })
        })
        .await
    }

    /// The number of deltas that [`deltas`](Self::deltas) lists over all pages. `entity` and `at` need a scan.
    pub async fn count_deltas(&self, query: &DeltaQuery) -> Result<u64, Error> {
        self.on_index(|applied| async move {
            let (filter, entity) = self.delta_filter(query)?;
            if entity.is_none() && filter.at.is_none() {
                return Ok(self.delta_count(filter.author.as_ref()));
            }
            let mut history = History::open(self, entity, filter, 1..=applied).await?;
            let mut count = 0;
            while let Some(batch) = history.next(usize::MAX).await? {
                count += batch.len() as u64;
            }
            Ok(count)
        })
        .await
    }

    /// Flushes the index, and runs a query with the stream sequence that it covers. A rebuild empties the index, so a result
    /// that overlaps one is discarded.
    async fn on_index<T, F: Future<Output = Result<T, Error>>>(
        &self,
        query: impl FnOnce(u64) -> F,
    ) -> Result<T, Error> {
        let applied = self.applied().await?;
        let generation = self.status().generation;
        let result = bounded(query(applied)).await?;
        if !self.is_ready() || self.status().generation != generation {
            return Err(Error::unavailable("the collection restarted or was rebuilt during the query; retry"));
        }
        Ok(result)
    }

    async fn entities(
        &self,
        query: &ListQuery,
        options: &ReadOptions,
        with_properties: bool,
    ) -> Result<(Vec<Found>, Option<String>), Error> {
        let view = View::new(self, options)?;
        let mut page = Page::new(query.limit, self.store().max_payload())?;
        let mut walk = IdWalk::open(self.store(), &self.status().unindexed.ids, query).await?;
        let expands = with_properties && options.expand;
        let batch = if expands || view.is_filtered() { SLOW_BATCH } else { STATE_BATCH };
        while let Some(ids) = walk.peek(page.wanted().min(batch)).await? {
            for state in view.states(self, &ids).await? {
                let found = if with_properties { view.render(self, &state) } else { Found::id_only(&state) };
                let found = match found {
                    Some(found) if expands => Some(expand::expand(self, &view, found).await?),
                    found => found,
                };
                if found.is_some_and(|found| !page.push(found)) {
                    return Ok((page.items, walk.cursor()));
                }
                walk.advance();
            }
            if page.is_late() {
                break;
            }
        }
        Ok((page.items, walk.cursor()))
    }

    fn delta_filter<'a>(&self, query: &'a DeltaQuery) -> Result<(Filter, Option<&'a str>), Error> {
        query.entity.as_deref().map(check_entity).transpose()?;
        Ok((Filter::parse(self, query.author.as_deref(), query.at.as_deref())?, query.entity.as_deref()))
    }

    fn describe(&self, delta: Delta) -> Value {
        let removed: Vec<_> = delta.removed().collect();
        json!({
            "id": delta.id,
            "entity": delta.entity,
            "author": delta.id.author,
            "node": self.member_name(&delta.id.author),
            "time": timestamp(delta.time),
            "op": delta.op,
            "set": delta.set,
            "add": delta.add,
            "remove": removed,
            "remove_elements": delta.remove,
        })
    }
}

async fn bounded<T>(query: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(QUERY_TIMEOUT, Box::pin(query)).await.map_err(|_| {
        let advice = "`at`, `author` and `entity` scan the deltas; page through the deltas instead";
        Error::new(504, format!("the query did not finish in {} s: {advice}", QUERY_TIMEOUT.as_secs()))
    })?
}

fn check_entity(id: &str) -> Result<(), Error> {
    check_id(id).map_err(|invalid| Error::bad_request(invalid.to_string()))
}

/// The bytes of JSON that a response may hold. It must fit into a NATS message.
fn max_bytes(max_payload: usize) -> usize {
    MAX_BYTES.min(max_payload / 2)
}

/// The items of one response, bounded by their number, their bytes and time.
struct Page<T> {
    items: Vec<T>,
    limit: usize,
    bytes_left: usize,
    deadline: Instant,
}

impl<T: Serialize> Page<T> {
    fn new(limit: Option<usize>, max_payload: usize) -> Result<Self, Error> {
        let limit = limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
        if limit == 0 {
            return Err(Error::bad_request("`limit` must be at least 1"));
        }
        Ok(Self { items: Vec::new(), limit, bytes_left: max_bytes(max_payload), deadline: Instant::now() + PAGE_TIME })
    }

    /// The items that fill the page, and one more to learn whether it is the last.
    fn wanted(&self) -> usize {
        self.limit - self.items.len() + 1
    }

    /// Adds an item unless the page is full. The first one always fits.
    fn push(&mut self, item: T) -> bool {
        let bytes = json_len(&item) + 1;
        if self.items.len() == self.limit || (bytes > self.bytes_left && !self.items.is_empty()) {
            return false;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.items.push(item);
        true
    }

    fn is_late(&self) -> bool {
        Instant::now() >= self.deadline
    }
}
