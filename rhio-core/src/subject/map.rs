//! Maps an author's subjects to a subscriber's own, and back.

use std::borrow::Cow;

use thiserror::Error;

use crate::subject::Filter;

/// Replaces one literal prefix of a subject by another. The default maps every subject to itself.
///
/// Digests and signatures cover the author's subject, so the mapping has to be invertible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubjectMap {
    source: String,
    local: String,
}

/// Two filters that differ in more than a literal prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "may differ from the source subject only in literal tokens before the first wildcard, as in 's.>' and 'edge.s.>'"
)]
#[non_exhaustive]
pub struct NotInvertible;

impl SubjectMap {
    /// The mapping that turns the subjects of `source` into those of `local`.
    ///
    /// # Errors
    /// When the two differ in or after a wildcard.
    pub fn new(source: &Filter, local: &Filter) -> Result<Self, NotInvertible> {
        let [mut source, mut local] = [source, local].map(|filter| filter.as_str().split('.').collect::<Vec<_>>());
        while source.last().is_some() && source.last() == local.last() {
            source.pop();
            local.pop();
        }
        if source.iter().chain(&local).any(|token| matches!(*token, "*" | ">")) {
            return Err(NotInvertible);
        }
        Ok(Self { source: source.join("."), local: local.join(".") })
    }

    /// Whether it changes nothing.
    pub fn is_identity(&self) -> bool {
        self.source == self.local
    }

    /// The source prefix and the local prefix that replaces it. Either may be empty.
    pub fn prefixes(&self) -> (&str, &str) {
        (&self.source, &self.local)
    }

    /// The local subject for one of the author's; `None` if it lacks the source prefix.
    pub fn to_local<'a>(&self, subject: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        replace(subject, &self.source, &self.local)
    }

    /// The author's subject for a local one; `None` if it lacks the local prefix.
    pub fn to_source<'a>(&self, subject: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        replace(subject, &self.local, &self.source)
    }

    /// The local filter for one that starts with the source prefix.
    pub fn filter_to_local(&self, filter: &Filter) -> Option<Filter> {
        Filter::parse(std::str::from_utf8(&self.to_local(filter.as_str().as_bytes())?).ok()?).ok()
    }
}

fn replace<'a>(subject: &'a [u8], from: &str, to: &str) -> Option<Cow<'a, [u8]>> {
    let rest = match subject.strip_prefix(from.as_bytes())? {
        rest if from.is_empty() || rest.is_empty() => rest,
        rest => rest.strip_prefix(b".")?,
    };
    match (to.as_bytes(), rest) {
        ([], []) => None,
        ([], rest) => Some(rest.into()),
        (to, []) => Some(to.to_vec().into()),
        (to, rest) => Some([to, b".", rest].concat().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(source: &str, local: &str) -> Result<SubjectMap, NotInvertible> {
        SubjectMap::new(&Filter::parse(source).unwrap(), &Filter::parse(local).unwrap())
    }

    #[test]
    fn subjects_map_there_and_back() {
        for (source, local, subject, mapped) in [
            ("s.>", "edge.s.>", "s.a.b", "edge.s.a.b"),
            ("edge.s.>", "s.>", "edge.s.a", "s.a"),
            ("$KV.a.>", "$KV.b.>", "$KV.a.key.a", "$KV.b.key.a"),
            ("a.*.x", "b.c.*.x", "a.1.x", "b.c.1.x"),
            (">", "edge.>", "edge", "edge.edge"),
            ("a", "b.c", "a", "b.c"),
            ("s.>", "s.>", "s.a", "s.a"),
        ] {
            let map = map(source, local).unwrap();
            assert_eq!(map.to_local(subject.as_bytes()).unwrap(), mapped.as_bytes());
            assert_eq!(map.to_source(mapped.as_bytes()).unwrap(), subject.as_bytes());
            assert_eq!(map.filter_to_local(&Filter::parse(source).unwrap()).unwrap().as_str(), local);
            assert_eq!(map.is_identity(), source == local);
        }
    }

    #[test]
    fn a_prefix_is_whole_tokens() {
        assert_eq!(map("a.>", "b.>").unwrap().to_source(b"bb.x"), None);
    }

    #[test]
    fn narrowing_both_filters_keeps_the_mapping() {
        assert_eq!(map("s.>", "edge.s.>"), map("s.a.*", "edge.s.a.*"));
    }

    #[test]
    fn wildcards_cannot_be_added_dropped_or_changed() {
        for (source, local) in [("s.>", "s"), ("s", "s.*"), ("s.*", "t.>"), ("*.a", "*.b"), ("a.*.*", "b.*")] {
            assert_eq!(map(source, local), Err(NotInvertible), "{source} as {local}");
        }
    }
}
