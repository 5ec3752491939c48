//! Selects streams, buckets and nodes by name. `*` matches any run of characters.

/// Stands for the matched node in an entry whose `node` is a pattern.
pub const NODE_VARIABLE: &str = "{node}";
/// Stands for the matched bucket in an entry whose `remote_bucket` is a pattern.
pub const BUCKET_VARIABLE: &str = "{bucket}";

/// The `match` and `exclude` of a `streams` entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    pub pattern: String,
    pub exclude: Vec<String>,
}

impl Selector {
    pub fn selects(&self, name: &str) -> bool {
        matches(&self.pattern, name) && !self.exclude.iter().any(|excluded| matches(excluded, name))
    }

    /// The `exclude` that misses a selected stream only by its case, or because it names the stream's KV bucket or
    /// object store.
    pub fn near_exclusion(&self, name: &str) -> Option<&str> {
        let store = name.strip_prefix("KV_").or_else(|| name.strip_prefix("OBJ_"));
        let is_near = |excluded: &&str| {
            store.into_iter().chain([name]).any(|name| matches(&excluded.to_lowercase(), &name.to_lowercase()))
        };
        self.exclude.iter().map(String::as_str).find(is_near).filter(|_| !self.is_exact())
    }

    /// Whether it names one stream.
    pub fn is_exact(&self) -> bool {
        !is_pattern(&self.pattern)
    }
}

/// Wider than S3's rules, which differ between servers; narrow enough to be one folder's name.
pub fn is_bucket_name(name: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (1..=255).contains(&name.len()) && !name.starts_with('.') && name.chars().all(is_valid)
}

pub fn is_pattern(text: &str) -> bool {
    text.contains('*')
}

/// Whether the pattern matches the whole name.
pub fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| name.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)).is_some_and(|rest| rest.ends_with(last))
}

/// Whether some name matches both patterns.
pub fn overlap(one: &str, other: &str) -> bool {
    if !is_pattern(one) || !is_pattern(other) {
        return matches(one, other) || matches(other, one);
    }
    // Each wildcard absorbs the other's middle, so only the text before the first and after the last can differ.
    let is_literal = |pair: &(char, char)| pair.0 != '*' && pair.1 != '*';
    let starts = one.chars().zip(other.chars()).take_while(is_literal);
    let ends = one.chars().rev().zip(other.chars().rev()).take_while(is_literal);
    starts.chain(ends).all(|pair| pair.0 == pair.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_overlap_if_a_name_matches_both() {
        let words = |letters: &str, max_len| {
            let longer = |all: Vec<String>, _| {
                let grown = all.iter().flat_map(|word| letters.chars().map(move |letter| format!("{word}{letter}")));
                grown.chain([String::new()]).collect()
            };
            (0..max_len).fold(vec![String::new()], longer)
        };
        let names = words("ab", 6);
        let patterns = words("ab*", 4);
        for one in &patterns {
            for other in &patterns {
                let expected = names.iter().any(|name| matches(one, name) && matches(other, name));
                assert_eq!(overlap(one, other), expected, "{one} {other}");
            }
        }
    }

    #[test]
    fn a_pattern_matches_whole_names() {
        for (pattern, name) in [("*", "a"), ("a", "a"), ("a*", "a"), ("*-eu", "b-eu"), ("a*b*c", "abbcc"), ("**", "a")]
        {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("b", "ab"), ("a*a", "a"), ("*b*b", "ab"), ("a*", "A")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}
