//! Selects object keys by prefix and by glob patterns.

use std::sync::Arc;

use glob::{MatchOptions, Pattern};
use thiserror::Error;

use crate::object::is_side_file;

/// The most patterns of one list. Each is tried on every key.
const MAX_PATTERNS: usize = 256;
const MAX_PATTERN_LEN: usize = 1024;
const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PatternError {
    #[error("has more than {MAX_PATTERNS} patterns")]
    TooMany,
    #[error("is not a valid pattern: {0}")]
    Invalid(&'static str),
}

#[derive(Debug, PartialEq, Eq)]
struct Rule {
    glob: Pattern,
    /// It starts at the bucket's root. Otherwise it matches a name at any depth.
    is_anchored: bool,
    folders_only: bool,
}

impl Rule {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > MAX_PATTERN_LEN {
            return Err("it is longer than 1024 bytes");
        }
        if text.starts_with('!') {
            return Err("negation with a leading ! is not supported");
        }
        let path = text.strip_suffix('/').unwrap_or(text);
        let glob = path.strip_prefix('/').unwrap_or(path);
        if glob.is_empty() {
            return Err("it is empty");
        }
        let glob = Pattern::new(glob).map_err(|error| error.msg)?;
        Ok(Self { glob, is_anchored: path.contains('/'), folders_only: text.ends_with('/') })
    }

    fn matches(&self, key: &str) -> bool {
        let folders = key.match_indices('/').map(|(end, _)| &key[..end]);
        folders.chain((!self.folders_only).then_some(key)).any(|path| {
            let name = path.rsplit_once('/').filter(|_| !self.is_anchored).map_or(path, |(_, name)| name);
            self.glob.matches_with(name, OPTIONS)
        })
    }
}

/// Glob patterns, read as in `.gitignore`: one without a `/` matches a name at any depth, one with a `/` starts at the
/// bucket's root, a trailing `/` matches folders only, and a folder that matches includes all below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPatterns {
    patterns: Arc<[String]>,
    rules: Arc<[Rule]>,
}

impl KeyPatterns {
    pub fn new(patterns: &[String]) -> Result<Self, PatternError> {
        if patterns.len() > MAX_PATTERNS {
            return Err(PatternError::TooMany);
        }
        let rules = patterns.iter().map(|text| Rule::parse(text)).collect::<Result<_, _>>();
        Ok(Self { patterns: patterns.into(), rules: rules.map_err(PatternError::Invalid)? })
    }

    pub fn matches(&self, key: &str) -> bool {
        self.rules.iter().any(|rule| rule.matches(key))
    }

    /// The patterns that start at the bucket's root and cannot match a key with this prefix.
    pub fn outside<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let is_outside = move |rule: &Rule| {
            let literal = rule.glob.as_str().split(['*', '?', '[']).next().unwrap_or_default();
            rule.is_anchored && !literal.starts_with(prefix) && !prefix.starts_with(literal)
        };
        self.rules.iter().zip(&*self.patterns).filter(move |(rule, _)| is_outside(rule)).map(|(_, text)| text.as_str())
    }

    /// The patterns as configured.
    pub fn patterns(&self) -> &[String] {
        &self.patterns
    }

    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }
}

/// The keys of a bucket that are published. The default admits all but the side files of the original rhio.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter {
    /// Every key starts with it.
    pub prefix: String,
    /// Every key matches one of these, unless there are none. They apply to the whole key, prefix included.
    pub include: KeyPatterns,
    /// No key matches these.
    pub exclude: KeyPatterns,
    /// The bucket has `move`, so subscribers must not take an absent key for a deleted one.
    pub has_moves: bool,
}

impl KeyFilter {
    /// Whether the key is published.
    pub fn admits(&self, key: &str) -> bool {
        key.starts_with(&self.prefix) && !is_side_file(key) && self.selects(key)
    }

    /// Whether the patterns let the key through.
    pub fn selects(&self, key: &str) -> bool {
        (self.include.is_empty() || self.include.matches(key)) && !self.exclude.matches(key)
    }

    /// Whether a published object may be below a folder, whose name ends in `/`.
    pub fn may_admit_below(&self, folder: &str) -> bool {
        let is_inside = folder.starts_with(&self.prefix) && !is_side_file(folder) && !self.exclude.matches(folder);
        let may_include =
            self.include.is_empty() || self.include.outside(folder).count() < self.include.patterns().len();
        is_inside && may_include || self.prefix.starts_with(folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(pattern: &str) -> Result<KeyPatterns, PatternError> {
        KeyPatterns::new(&[pattern.to_owned()])
    }

    #[test]
    fn patterns_follow_gitignore() {
        let cases: [(&str, &[&str], &[&str]); 7] = [
            ("*.tmp", &["a.tmp", "d/.a.tmp", "d.tmp/a", "d//a.tmp", "a\n.tmp"], &["a.tmp2", "a.TMP"]),
            ("_temporary", &["_temporary", "t/_temporary/0/part"], &["t/_temporary2/x"]),
            ("cache/", &["cache/", "d/cache/a"], &["cache", "d/cache"]),
            ("/a", &["a", "a/b"], &["d/a"]),
            ("logs/*.gz", &["logs/a.gz"], &["logs/d/a.gz", "d/logs/a.gz"]),
            ("logs/**", &["logs/", "logs/a", "logs/d/a"], &["logs2/a", "d/logs/a"]),
            ("**/log/[0-9]?.json", &["log/1a.json", "t/u/log/00.json"], &["t/log/a1.json", "blog/00.json"]),
        ];
        for (pattern, matching, others) in cases {
            let compiled = patterns(pattern).unwrap();
            matching.iter().for_each(|key| assert!(compiled.matches(key), "{pattern} {key}"));
            others.iter().for_each(|key| assert!(!compiled.matches(key), "{pattern} {key}"));
        }
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for pattern in ["", "/", "[a", "a**", "!keep", &"a".repeat(MAX_PATTERN_LEN + 1)] {
            assert!(matches!(patterns(pattern), Err(PatternError::Invalid(_))), "{pattern}");
        }
        assert_eq!(KeyPatterns::new(&vec!["a".to_owned(); MAX_PATTERNS + 1]), Err(PatternError::TooMany));
    }

    #[test]
    fn a_filter_needs_the_prefix_and_no_excluded_pattern() {
        let filter = KeyFilter { prefix: "team/".into(), exclude: patterns("*.tmp").unwrap(), ..KeyFilter::default() };
        assert_eq!(["team/a", "team/a.tmp", "teams/a"].map(|key| filter.admits(key)), [true, false, false]);
    }

    #[test]
    fn exclude_wins_over_include() {
        let filter = KeyFilter {
            include: patterns("*.csv").unwrap(),
            exclude: patterns("tmp/").unwrap(),
            ..KeyFilter::default()
        };
        assert_eq!(["d/a.csv", "d/a.txt", "tmp/a.csv"].map(|key| filter.admits(key)), [true, false, false]);
        assert_eq!(["d/", "tmp/"].map(|folder| filter.may_admit_below(folder)), [true, false]);
    }

    #[test]
    fn only_side_files_in_their_own_folder_are_left_out() {
        let admits = |key| KeyFilter::default().admits(key);
        assert!(![".rhio/a.rhio.json", ".rhio/d/a.rhio.bao4"].into_iter().any(admits));
        assert!(["a.rhio.json", "d/.rhio/a.rhio.bao4", ".rhio/a.json", ".rhio/"].into_iter().all(admits));
    }
}
