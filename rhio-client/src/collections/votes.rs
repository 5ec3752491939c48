//! Validation votes on data sets.

use http::Request;
use rhio_core::id::{BlobHash, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client::{Client, parse, request};
use super::error::Error;
use crate::datasets::{Query, Verdict, address};

/// The votes on one content hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Votes {
    /// The content's hash.
    pub hash: BlobHash,
    /// The verdict of more than half of the voters.
    pub verdict: Verdict,
    /// How many nodes may vote.
    pub voters: usize,
    /// The votes that were cast.
    pub votes: Vec<Vote>,
}

/// One node's vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vote {
    /// The voter's name on the queried node, or its key.
    pub node: String,
    /// The voter's key.
    pub author: PublicKey,
    /// The vote.
    pub verdict: Verdict,
    /// The voter's explanation, which may be empty. Escape it before you print it.
    #[serde(default)]
    pub reason: String,
    /// When it was cast, in RFC 3339.
    pub time: String,
}

impl Client {
    /// The votes on a hash, or on the content of `NODE/BUCKET/KEY`.
    ///
    /// # Errors
    /// [`Error::NotFound`] for an unknown key, and [`Error::Conflict`] when the node has no `validation` section.
    pub async fn votes(&self, address: &str) -> Result<Votes, Error> {
        self.get(&self.votes_path(address).await?).await
    }

    /// Casts or changes the node's vote, which is [`Verdict::Valid`] or [`Verdict::Invalid`].
    ///
    /// # Errors
    /// As [`Client::votes`], and [`Error::Invalid`] for another verdict or too long a reason.
    pub async fn vote(&self, address: &str, verdict: Verdict, reason: &str) -> Result<Votes, Error> {
        let body = json!({ "verdict": verdict, "reason": reason }).to_string();
        let head = Request::put(self.votes_path(address).await?);
        parse(&self.send(request(head, Some(body))?).await?)
    }

    async fn votes_path(&self, address: &str) -> Result<String, Error> {
        let hash = match address.parse::<BlobHash>() {
            Ok(hash) => hash,
            Err(_) => self.hash_of(address).await?,
        };
        Ok(format!("/api/v1/votes/{hash}"))
    }

    /// Uses the catalog, which needs no token. A key sorts before all others that it is a prefix of.
    async fn hash_of(&self, address: &str) -> Result<BlobHash, Error> {
        let (_, _, key) = address::split_bucket(address)?;
        let mut query = Query::new(address);
        query.limit = Some(1);
        let mut pages = self.node.pages(query);
        while let Some(page) = pages.next().await? {
            let Some(object) = page.objects.first() else { continue };
            if object.key != key {
                break;
            }
            return object.hash.ok_or_else(|| Error::NotFound(format!("the catalog has no hash for {address}")));
        }
        Err(Error::NotFound(format!("no object {address}")))
    }
}
