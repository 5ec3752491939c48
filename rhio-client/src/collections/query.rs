//! The filters and options of a read, and their encoding as a query string.

use crate::datasets::address;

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
        let pairs =
            parameters.into_iter().filter_map(|(name, value, applies)| Some((name, value.filter(|_| applies)?)));
        let separator = |index| if index == 0 { '?' } else { '&' };
        pairs
            .enumerate()
            .map(|(index, (name, value))| format!("{}{name}={}", separator(index), address::encode(value)))
            .collect()
    }
}
