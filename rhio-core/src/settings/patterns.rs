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

#[cfg(test)]
mod tests {
    use super::*;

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
