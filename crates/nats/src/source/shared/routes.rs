//! Finds the filters that match a subject without trying each of them. One consumer that reads a stream for many
//! subject filters distributes its messages with this, and takes its own filter from [`covering`].

use std::collections::HashMap;

use rhio_core::subject::Filter;

/// Filters and their indexes, by the literal tokens before their first wildcard.
#[derive(Default)]
pub(super) struct Routes {
    by_prefix: HashMap<Vec<u8>, Vec<(usize, Filter)>>,
    /// The distinct lengths of the prefixes.
    lengths: Vec<usize>,
}

impl Routes {
    pub fn new<'a>(filters: impl Iterator<Item = &'a Filter>) -> Self {
        let mut routes = Self::default();
        for (index, filter) in filters.enumerate() {
            let literal: Vec<_> = filter.as_str().split('.').take_while(|token| !matches!(*token, "*" | ">")).collect();
            let prefix = literal.join(".").into_bytes();
            if !routes.lengths.contains(&prefix.len()) {
                routes.lengths.push(prefix.len());
            }
            routes.by_prefix.entry(prefix).or_default().push((index, filter.clone()));
        }
        routes
    }

    pub fn matching<'a>(&'a self, subject: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
        let at_boundary = self.lengths.iter().filter(|len| **len == 0 || subject.get(**len).is_none_or(|b| *b == b'.'));
        let candidates = at_boundary.filter_map(|len| self.by_prefix.get(subject.get(..*len)?)).flatten();
        candidates.filter(move |(_, filter)| filter.matches(subject)).map(|(index, _)| *index)
    }
}

/// One filter that covers all of them: the widest if that does, or else their common first tokens and `>`.
pub(super) fn covering(filters: &[&Filter]) -> String {
    let widest = filters.iter().reduce(|widest, filter| if filter.covers(widest) { filter } else { widest });
    if let Some(widest) = widest.filter(|widest| filters.iter().all(|filter| widest.covers(filter))) {
        return widest.to_string();
    }
    // `>` needs a token, so a filter's last one is never part of the prefix.
    let mut parents = filters.iter().map(|filter| filter.as_str().rsplit_once('.').map_or("", |(parent, _)| parent));
    let mut common: Vec<_> = parents.next().unwrap_or_default().split_terminator('.').collect();
    for parent in parents {
        common.truncate(common.iter().zip(parent.split('.')).take_while(|(ours, theirs)| *ours == theirs).count());
    }
    common.push(">");
    common.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn routes_find_exactly_the_matching_filters(
            filters in proptest::collection::vec(r"((a|ab|b|\*)\.){0,2}(a|ab|b|\*|>)", 0..12),
            subject in r"((a|ab|b)\.){0,3}(a|ab|b)",
        ) {
            let filters: Vec<_> = filters.iter().map(|text| Filter::parse(text).unwrap()).collect();
            let mut found: Vec<_> = Routes::new(filters.iter()).matching(subject.as_bytes()).collect();
            found.sort_unstable();
            let matching = filters.iter().enumerate().filter(|(_, filter)| filter.matches(&subject));
            assert_eq!(found, matching.map(|(index, _)| index).collect::<Vec<_>>());
            let cover = Filter::parse(&covering(&filters.iter().collect::<Vec<_>>())).unwrap();
            assert!(filters.iter().all(|filter| cover.covers(filter)), "{cover}");
            assert!(found.is_empty() || cover.matches(&subject), "{cover}");
        }
    }
}
