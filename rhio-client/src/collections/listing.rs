//! Iterates over a collection's ids, entities or deltas, requesting one page at a time.

use std::collections::VecDeque;

use serde::Deserialize;
use serde_json::Value;

use super::client::Client;
use super::error::Error;
use super::query::{Query, Read};

const PAGE_LEN: usize = 1000;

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
    decode: fn(Value) -> Result<T, Error>,
}

impl<T> Listing<T> {
    pub(super) fn new(
        client: Client,
        path: String,
        read: Read,
        query: Query,
        decode: fn(Value) -> Result<T, Error>,
    ) -> Self {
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
