//! The options of queries, and their parsed form.

use rhio_core::id::PublicKey;
use rhio_crdt::Delta;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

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
    let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        Error::bad_request("`at` must be an RFC 3339 time such as 2026-01-31T12:00:00Z; in a URL, write + as %2B")
    })?;
    Ok(u64::try_from(time.unix_timestamp_nanos() / 1000).unwrap_or(0))
}

/// A delta's time in RFC 3339, always with six decimals, so that the texts sort like the times.
pub(crate) fn timestamp(micros: u64) -> String {
    let time =
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1000).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second, micro) = time.to_hms_micro();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{micro:06}Z", time.date())
}

pub(super) fn invalid_cursor() -> Error {
    Error::bad_request("`cursor` is not the `next` of an earlier page of this query")
}
