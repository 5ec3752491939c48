//! Lists the objects in a node's catalogs, page by page.

use std::fmt;

use rhio_core::id::{BlobHash, PublicKey};
use serde::{Deserialize, Serialize};

use super::address;
use super::client::Client;
use super::error::Error;

/// What to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The author: a peer's name, a public key, a unique prefix of 8 or more of its digits, or `self`. By default all.
    pub node: Option<String>,
    /// The author's name for the bucket. By default all.
    pub bucket: Option<String>,
    /// Only keys that start with this.
    pub prefix: String,
    /// Only keys that match this pattern.
    pub glob: Option<String>,
    /// Groups keys that have this after the prefix into [`Page::prefixes`].
    pub delimiter: Option<String>,
    /// The most entries in a page. The node has a default and a maximum.
    pub limit: Option<usize>,
    /// [`Page::next`] of the previous page.
    pub cursor: Option<String>,
}

impl Query {
    /// Everything below `NODE[/BUCKET[/PREFIX]]`; the empty string is everything.
    pub fn new(address: &str) -> Self {
        let (node, bucket, prefix) = address::split(address);
        let given = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        Self { node: given(node), bucket: given(bucket), prefix: prefix.to_owned(), ..Self::default() }
    }

    fn encode(&self) -> String {
        let limit = self.limit.map(|limit| limit.to_string());
        let parameters = [
            ("node", self.node.as_ref()),
            ("bucket", self.bucket.as_ref()),
            ("prefix", Some(&self.prefix).filter(|prefix| !prefix.is_empty())),
            ("glob", self.glob.as_ref()),
            ("delimiter", self.delimiter.as_ref()),
            ("limit", limit.as_ref()),
            ("cursor", self.cursor.as_ref()),
        ];
        let pairs =
            parameters.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", address::encode(value?))));
        pairs.collect::<Vec<_>>().join("&")
    }
}

/// One page of a listing, sorted by author, bucket and key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The objects. A page may be empty although more follow.
    pub objects: Vec<Object>,
    /// The groups of keys, if the query has a delimiter.
    #[serde(default)]
    pub prefixes: Vec<String>,
    /// The cursor of the next page, unless this is the last.
    pub next: Option<String>,
}

/// An entry of a catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Object {
    /// The author's name on the queried node, or its key.
    pub node: String,
    /// The author's key.
    pub author: PublicKey,
    /// The author's name for the bucket.
    pub bucket: String,
    /// The author's key for the object.
    pub key: String,
    /// The size in bytes.
    pub size: u64,
    /// The content's BLAKE3 hash, if the catalog has it.
    pub hash: Option<BlobHash>,
    /// The modification time, in RFC 3339.
    pub modified: String,
    /// Whether the queried node stores the content.
    pub local: bool,
    /// The media type.
    pub content_type: Option<String>,
    /// The verdict on the content, if the node takes part in validation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
}

/// A vote on some content, or the verdict of more than half of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// The content passed validation.
    Valid,
    /// The content failed validation.
    Invalid,
    /// Neither has a majority.
    #[serde(other)]
    Undecided,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Valid => "valid",
            Self::Invalid => "invalid",
            Self::Undecided => "undecided",
        })
    }
}

/// The pages of a listing, from [`Client::pages`].
#[derive(Debug)]
pub struct Pages {
    client: Client,
    query: Option<Query>,
}

impl Pages {
    /// The next page; `None` after the last.
    ///
    /// # Errors
    /// As [`Client::list`]. The next call requests the same page again.
    pub async fn next(&mut self) -> Result<Option<Page>, Error> {
        let Some(query) = &mut self.query else { return Ok(None) };
        let page = self.client.list(query).await?;
        match &page.next {
            Some(next) => query.cursor = Some(next.clone()),
            None => self.query = None,
        }
        Ok(Some(page))
    }
}

impl Client {
    /// One page of the node's own and subscribed catalogs.
    ///
    /// # Errors
    /// When the node is unreachable, or does not know the author or the bucket.
    pub async fn list(&self, query: &Query) -> Result<Page, Error> {
        let page: Page = self.get_json(&format!("/api/v1/catalog?{}", query.encode())).await?;
        if page.next.is_some() && page.next == query.cursor {
            return Err(Error::Protocol("the cursor does not advance".to_owned()));
        }
        Ok(page)
    }

    /// Every page, from the query's cursor on.
    pub fn pages(&self, query: Query) -> Pages {
        Pages { client: self.clone(), query: Some(query) }
    }
}
