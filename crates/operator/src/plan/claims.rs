//! Conflicts that involve a pattern.
//!
//! The daemon settles these at run time, by the order of its entries or by merging their readers. Between resources,
//! that would let a new one displace a running one, or publish what another restricts with `allow`.

use rhio_config::Selector;
use rhio_config::patterns::{is_pattern, matches};

/// The local streams or buckets that an entry may use.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub names: Selector,
    /// The pattern of its part of each: a stream's authors, or a bucket's keys.
    pub part: String,
    /// Whether the daemon finds its conflicts only at run time.
    pub is_dynamic: bool,
}

impl Claim {
    pub fn new(names: &str, part: &str, is_dynamic: bool) -> Self {
        Self { names: Selector { pattern: names.into(), exclude: Vec::new() }, part: part.into(), is_dynamic }
    }

    /// Whether both could select one name, even if that does not exist yet.
    pub fn overlaps(&self, other: &Self) -> bool {
        intersect(&self.names.pattern, &other.names.pattern)
            && intersect(&self.part, &other.part)
            && !self.excludes(other)
            && !other.excludes(self)
    }

    fn excludes(&self, other: &Self) -> bool {
        self.names.exclude.iter().any(|excluded| matches(excluded, &other.names.pattern))
    }
}

/// Whether some name matches both. Between two patterns only the ends decide, because a `*` absorbs the other's middle.
fn intersect(one: &str, other: &str) -> bool {
    if !is_pattern(one) || !is_pattern(other) {
        return matches(one, other) || matches(other, one);
    }
    agree(one.bytes(), other.bytes()) && agree(one.bytes().rev(), other.bytes().rev())
}

/// Whether both are equal up to the first `*` of either.
fn agree(one: impl Iterator<Item = u8>, other: impl Iterator<Item = u8>) -> bool {
    one.zip(other).take_while(|(a, b)| *a != b'*' && *b != b'*').all(|(a, b)| a == b)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(letters: &str, max_len: usize) -> Vec<String> {
        let longer = |words: &Vec<String>| {
            Some(words.iter().flat_map(|word| letters.chars().map(move |letter| format!("{word}{letter}"))).collect())
        };
        std::iter::successors(Some(vec![String::new()]), longer).take(max_len + 1).flatten().collect()
    }

    #[test]
    fn patterns_intersect_exactly_if_a_name_matches_both() {
        let names = words("ab", 5);
        let patterns = words("ab*", 3);
        for one in &patterns {
            for other in &patterns {
                let exists = names.iter().any(|name| matches(one, name) && matches(other, name));
                assert_eq!(intersect(one, other), exists, "{one} {other}");
            }
        }
    }
}
