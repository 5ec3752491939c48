//! The options of queries, and their parsed form.

use std::time::{Duration, UNIX_EPOCH};

use rhio_core::id::PublicKey;
use rhio_crdt::Delta;

use crate::collection::Collection;
use crate::error::Error;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Every live value with its origin, in place of the resolved one.
    pub lossless: bool,
    /// Folds only the deltas of this member, given by name or key.
    pub author: Option<String>,
    /// Folds only the deltas up to this RFC 3339 time.
    pub at: Option<String>,
    /// Replaces references by their entities.
    pub expand: bool,
    /// Fills in [`Found::import_error`](super::Found::import_error).
    pub check_import: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListQuery {
    /// Only ids that start with this.
    pub prefix: Option<String>,
    /// The previous page's `next`.
    pub cursor: Option<String>,
    /// The most items in the page: 100 by default, and at most 1,000.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeltaQuery {
    /// Only those of this entity.
    pub entity: Option<String>,
    /// Only those of this member, given by name or key.
    pub author: Option<String>,
    /// Only those up to this RFC 3339 time.
    pub at: Option<String>,
    /// The previous page's `next`. A count ignores it.
    pub cursor: Option<String>,
    /// The most items in the page: 100 by default, and at most 1,000. A count ignores it.
    pub limit: Option<usize>,
}

/// The parsed `author` and `at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Filter {
    pub author: Option<PublicKey>,
    /// In microseconds since the Unix epoch.
    pub at: Option<u64>,
}

impl Filter {
    pub fn parse(collection: &Collection, author: Option<&str>, at: Option<&str>) -> Result<Self, Error> {
        let key = |author: &str| {
            let key = collection.member_key(author).or_else(|| author.parse().ok());
            key.ok_or_else(|| Error::bad_request("`author` is neither a member's name nor a public key"))
        };
        Ok(Self { author: author.map(key).transpose()?, at: at.map(parse_time).transpose()? })
    }

    pub fn matches(&self, delta: &Delta) -> bool {
        self.author.is_none_or(|author| author == delta.id.author) && self.at.is_none_or(|at| delta.time <= at)
    }
}

fn parse_time(text: &str) -> Result<u64, Error> {
    let time = rhio_dates::parse_rfc3339(text).ok_or_else(|| {
        Error::bad_request("`at` must be an RFC 3339 time such as 2026-01-31T12:00:00Z; in a URL, write + as %2B")
    })?;
    Ok(u64::try_from(rhio_dates::since_epoch(time).as_micros()).unwrap_or(u64::MAX))
}

/// A delta's time in RFC 3339, always with six decimals, so that the texts sort like the times.
pub(crate) fn timestamp(micros: u64) -> String {
    format!("{:.6}Z", rhio_dates::utc(UNIX_EPOCH + Duration::from_micros(micros)))
}

pub(super) fn invalid_cursor() -> Error {
    Error::bad_request("`cursor` is not the `next` of an earlier page of this query")
}
