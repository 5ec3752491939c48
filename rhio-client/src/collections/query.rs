//! The filters and options of a read, their encoding as a query string, and the [`Listing`] that requests its results
//! one page at a time.

use std::collections::VecDeque;

use serde::Deserialize;
use serde_json::Value;

use super::client::Client;
use super::error::Error;
use crate::datasets::address;

const PAGE_LEN: usize = 1000;

/// Filters and options of a read. A call ignores those that do not apply to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// Only the deltas of this member: its name or its public key.
    pub author: Option<String>,
    /// Only the deltas up to this time, in RFC 3339.
    pub at: Option<String>,
    /// Replaces each reference by the entity that it names.
    pub expand: bool,
    /// Only the ids that start with this.
    pub prefix: Option<String>,
    /// Lists or counts only the deltas of this entity.
    pub entity: Option<String>,
    /// Ends a listing after this many items.
    pub limit: Option<usize>,
    /// Continues a listing from its [`cursor`](super::Listing::cursor).
    pub cursor: Option<String>,
}

/// The kind of read, which decides the parameters that apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Read {
    Entity {
        lossless: bool,
    },
    Entities {
        lossless: bool,
    },
    /// Resolved entities, each with the reason why an import would refuse it.
    Export,
    Ids,
    Deltas,
    Count,
}

impl Query {
    /// Everything, as it is now.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets [`author`](field@Self::author).
    #[must_use]
    pub fn author(self, author: impl Into<String>) -> Self {
        Self { author: Some(author.into()), ..self }
    }

    /// Sets [`at`](field@Self::at).
    #[must_use]
    pub fn at(self, time: impl Into<String>) -> Self {
        Self { at: Some(time.into()), ..self }
    }

    /// Sets [`expand`](field@Self::expand).
    #[must_use]
    pub fn expand(self) -> Self {
        Self { expand: true, ..self }
    }

    /// Sets [`prefix`](field@Self::prefix).
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: Some(prefix.into()), ..self }
    }

    /// Sets [`entity`](field@Self::entity).
    #[must_use]
    pub fn entity(self, id: impl Into<String>) -> Self {
        Self { entity: Some(id.into()), ..self }
    }

    /// Sets [`limit`](field@Self::limit).
    #[must_use]
    pub fn limit(self, limit: usize) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Sets [`cursor`](field@Self::cursor).
    #[must_use]
    pub fn cursor(self, cursor: impl Into<String>) -> Self {
        Self { cursor: Some(cursor.into()), ..self }
    }

    /// The query string with its `?`, or nothing.
    pub(super) fn encode(&self, read: Read) -> String {
        let lossless = match read {
            Read::Entity { lossless } | Read::Entities { lossless } => Some(lossless),
            _ => None,
        };
        let is_of_deltas = matches!(read, Read::Deltas | Read::Count);
        let is_paged = matches!(read, Read::Entities { .. } | Read::Export | Read::Ids | Read::Deltas);
        let limit = self.limit.map(|limit| limit.to_string());
        let parameters = [
            ("view", Some("lossless"), lossless == Some(true)),
            ("expand", Some("true"), lossless.is_some() && self.expand),
            ("check_import", Some("true"), read == Read::Export),
            ("author", self.author.as_deref(), true),
            ("at", self.at.as_deref(), true),
            ("prefix", self.prefix.as_deref(), is_paged && !is_of_deltas),
            ("entity", self.entity.as_deref(), is_of_deltas),
            ("limit", limit.as_deref(), is_paged),
            ("cursor", self.cursor.as_deref(), is_paged),
        ];
        let applying = parameters.into_iter().filter(|(.., applies)| *applies);
        let pairs = applying.filter_map(|(name, value, _)| Some(format!("{name}={}", address::encode(value?))));
        let query = pairs.collect::<Vec<_>>().join("&");
        if query.is_empty() { query } else { format!("?{query}") }
    }
}

#[derive(Deserialize)]
struct Page {
    #[serde(alias = "ids", alias = "entities", alias = "deltas")]
    items: VecDeque<Value>,
    next: Option<String>,
}

/// Ids, entities or deltas. Pages are requested as they are needed.
#[derive(Debug)]
#[must_use = "a listing requests nothing until it is read"]
pub struct Listing<T> {
    client: Client,
    path: String,
    read: Read,
    query: Query,
    /// How many more items may be requested.
    wanted: usize,
    page: VecDeque<Value>,
    decode: Decode<T>,
}

pub(super) type Decode<T> = fn(Value) -> Result<T, Error>;

impl<T> Listing<T> {
    pub(super) fn new(client: Client, path: String, read: Read, query: Query, decode: Decode<T>) -> Self {
        Self { client, path, read, wanted: query.limit.unwrap_or(usize::MAX), query, page: VecDeque::new(), decode }
    }

    /// The next item; `None` after the last.
    ///
    /// # Errors
    /// After [`Error::Decode`], the next call continues with the following item. After any other error it requests the same
    /// page again.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        // A page may be empty although more follow.
        while self.page.is_empty() && self.wanted > 0 {
            self.query.limit = Some(self.wanted.min(PAGE_LEN));
            let page: Page = self.client.get(&format!("{}{}", self.path, self.query.encode(self.read))).await?;
            if page.next.is_some() && page.next == self.query.cursor {
                return Err(Error::protocol("the cursor does not advance"));
            }
            self.wanted = if page.next.is_some() { self.wanted.saturating_sub(page.items.len()) } else { 0 };
            (self.page, self.query.cursor) = (page.items, page.next);
        }
        self.page.pop_front().map(self.decode).transpose()
    }

    /// All remaining items.
    ///
    /// # Errors
    /// The first of [`Listing::next`].
    pub async fn collect(mut self) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        while let Some(item) = self.next().await? {
            items.push(item);
        }
        Ok(items)
    }

    /// Once [`Listing::next`] has returned `None`: where to continue, if the query's limit ended the listing.
    pub fn cursor(&self) -> Option<&str> {
        self.query.cursor.as_deref()
    }
}
