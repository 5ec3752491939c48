//! Scope marks: how a catalog that covers only part of a bucket begins and completes.
//!
//! [`CatalogEntry::Complete`] deletes whatever an epoch has not repeated. After a filter was narrowed, that would include
//! objects that still exist, and the catalog may not name them. So a filtered catalog never contains it. Its first entry
//! is [`ScopeMark::Begin`], and [`ScopeMark::End`] takes the place of `Complete`. Both carry an opaque id of the filter.
//!
//! At the end mark, a key that was not repeated is deleted only if an epoch of the same scope listed it last. Any other
//! is kept and no longer tracked. A key that was deleted across a change of scope needs an explicit
//! [`CatalogEntry::Delete`].
//!
//! The entry format is frozen, so marks are encoded as [`Unread`] places. Nodes that predate them ignore those, never
//! see the epoch complete, and follow only explicit deletes.

use super::{CatalogEntry, Unread};

/// The place that marks name. S3 cannot address a key below it.
const PLACE: &str = "../rhio";
const BEGIN: &str = "scope-begin:";
const END: &str = "scope-end:";

/// A mark in a filtered catalog, with the id of its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScopeMark<'a> {
    /// The first entry of an epoch.
    Begin(&'a str),
    /// Every object in the scope has been listed.
    End(&'a str),
}

impl<'a> ScopeMark<'a> {
    /// The mark that an entry encodes, if any.
    pub fn of(entry: &'a CatalogEntry) -> Option<Self> {
        let CatalogEntry::Unread(unread) = entry else { return None };
        let reason = (unread.place() == Some(PLACE)).then_some(&unread.reason)?;
        reason.strip_prefix(BEGIN).map(Self::Begin).or_else(|| reason.strip_prefix(END).map(Self::End))
    }

    /// Its encoding.
    #[allow(clippy::expect_used, clippy::missing_panics_doc, reason = "the place is a constant, valid key")]
    pub fn entry(self) -> CatalogEntry {
        let reason = match self {
            Self::Begin(scope) => format!("{BEGIN}{scope}"),
            Self::End(scope) => format!("{END}{scope}"),
        };
        CatalogEntry::Unread(Unread::hidden(PLACE, &reason).expect("a valid key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let place = |name, reason| CatalogEntry::Unread(Unread::hidden(name, reason).unwrap());
        for (mark, reason) in [(ScopeMark::Begin("ab"), "scope-begin:ab"), (ScopeMark::End("ab"), "scope-end:ab")] {
            assert_eq!(mark.entry(), place("../rhio", reason));
            assert_eq!(ScopeMark::of(&mark.entry()), Some(mark));
            assert_eq!(ScopeMark::of(&place("link", reason)), None);
        }
        assert_eq!(ScopeMark::of(&place("../rhio", "a link")), None);
    }
}
