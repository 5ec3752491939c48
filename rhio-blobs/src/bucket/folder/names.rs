//! Maps S3 keys to paths and back, for a directory tree that serves as a bucket.
//!
//! A key's segments are folder and file names: `2024/May.csv` is that file. A segment is escaped if it is not a valid
//! file name (empty, `.`, `..`, containing NUL, longer than 255 bytes) or starts with the escape prefix `.rhio~`. It is
//! then percent-encoded behind that prefix: `a//b` is `a/.rhio~/b`. If the result is too long for one name, it is
//! split, and each piece but the last is a folder with the prefix `.rhio~+`.

use std::ffi::OsStr;
use std::path::PathBuf;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const ESCAPE_PREFIX: &str = ".rhio~";
/// The prefix of a folder whose segment continues in the next name.
const CONTINUATION_PREFIX: &str = ".rhio~+";
/// The maximum length of a file name, in bytes.
pub(super) const MAX_NAME_LEN: usize = 255;
/// The bytes of a split segment that fit in one name.
const PIECE_LEN: usize = MAX_NAME_LEN - CONTINUATION_PREFIX.len();
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// The path of a key, relative to its bucket.
pub(super) fn path_of(key: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for part in key.split('/') {
        let plain = !matches!(part, "" | "." | "..")
            && part.len() <= MAX_NAME_LEN
            && !part.contains('\0')
            && !part.starts_with(ESCAPE_PREFIX);
        if plain {
            path.push(part);
            continue;
        }
        let encoded = utf8_percent_encode(part, ENCODE_SET).to_string();
        let mut rest = encoded.as_str();
        while ESCAPE_PREFIX.len() + rest.len() > MAX_NAME_LEN {
            // The encoding is ASCII, so any offset is a character boundary.
            let (piece, after) = rest.split_at(PIECE_LEN);
            path.push(format!("{CONTINUATION_PREFIX}{piece}"));
            rest = after;
        }
        path.push(format!("{ESCAPE_PREFIX}{rest}"));
    }
    path
}

/// The part of a key that has been decoded while descending to a folder.
#[derive(Clone, Debug, Default)]
pub(super) struct Prefix {
    /// The complete segments, each followed by a slash.
    complete: String,
    /// The pieces of a split segment so far, still encoded.
    partial: String,
    /// A parent's name is invalid, so no file below has a key.
    is_invalid: bool,
}

/// A decoded name below a [`Prefix`].
#[derive(Debug)]
pub(super) enum Name {
    /// The name ends a segment. The value is the full key of the file or folder.
    Complete(String),
    /// The name is a piece of a split segment, which is valid only for a folder.
    Partial(Prefix),
}

impl Prefix {
    /// The prefix of all keys in the folder with this key.
    pub(super) fn below(key: &str) -> Self {
        Self { complete: format!("{key}/"), ..Self::default() }
    }

    /// The prefix of a folder whose name encodes no key. `name` is for display only.
    pub(super) fn invalid(name: &str) -> Self {
        Self { is_invalid: true, ..Self::below(name) }
    }

    pub(super) fn display_path(&self) -> String {
        format!("{}{}", self.complete, self.partial)
    }

    /// Decodes a name in this folder. `None` if it encodes no key.
    pub(super) fn name(&self, name: &OsStr) -> Option<Name> {
        let name = name.to_str().filter(|_| !self.is_invalid)?;
        if let Some(piece) = name.strip_prefix(CONTINUATION_PREFIX) {
            let partial = format!("{}{piece}", self.partial);
            return Some(Name::Partial(Self { complete: self.complete.clone(), partial, is_invalid: false }));
        }
        let part = match name.strip_prefix(ESCAPE_PREFIX) {
            Some(rest) => percent_decode_str(&format!("{}{rest}", self.partial)).decode_utf8().ok()?.into_owned(),
            None if self.partial.is_empty() => name.to_owned(),
            None => return None,
        };
        Some(Name::Complete(format!("{}{part}", self.complete)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key_of(path: &std::path::Path) -> Option<String> {
        let mut prefix = Prefix::default();
        let mut key: Option<String> = None;
        for name in path {
            if let Some(key) = key.take() {
                prefix = Prefix::below(&key);
            }
            match prefix.name(name)? {
                Name::Complete(complete) => key = Some(complete),
                Name::Partial(partial) => prefix = partial,
            }
        }
        key
    }

    #[test]
    fn ordinary_keys_map_to_the_same_path() {
        for key in ["a", "2024/May 1.csv", ".hidden", "a%20b", "...", "é/ü", ".rhio", "a~b+c"] {
            assert_eq!(path_of(key), PathBuf::from(key));
        }
    }

    #[test]
    fn invalid_file_names_are_escaped() {
        for (key, path) in [
            ("a//b", "a/.rhio~/b"),
            ("/", ".rhio~/.rhio~"),
            ("a/", "a/.rhio~"),
            ("../..", ".rhio~%2E%2E/.rhio~%2E%2E"),
            ("./a", ".rhio~%2E/a"),
            (".rhio~", ".rhio~%2Erhio%7E"),
            ("a\0", ".rhio~a%00"),
        ] {
            assert_eq!(path_of(key), PathBuf::from(path));
        }
    }

    proptest! {
        #[test]
        fn every_key_round_trips(key in "(a|/|\\.|~|\\+|%|.rhio~|é|b{240}|\0|c){1,40}") {
            let path = path_of(&key);
            for name in &path {
                prop_assert!(name.len() <= MAX_NAME_LEN && name != "." && name != "..");
            }
            prop_assert!(path.is_relative());
            prop_assert_eq!(key_of(&path), Some(key));
        }
    }
}
