//! Secrets, given either in the configuration or in a file that a `_file` key names.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rhio_core::secret::Secret;
use rhio_key::{encoding, redact};

use super::key::Key;
use super::key_info::Role;
use super::reader::{Item, MAX_PARSED, Table};
use super::values;

/// A secret in one of its two forms.
pub(super) enum Given<'a> {
    Inline(Item<'a>),
    /// The `_file` key, the file's content without the line ending, and its path.
    File(Item<'a>, String, PathBuf),
    /// An error has been reported, or the file is not among [`crate::Files`]. The secret counts as set, so that this causes
    /// no other errors.
    Invalid,
}

/// The secret under `key`, or in the file that `file_key` names.
pub(super) fn either<'a>(table: &Table<'a>, key: &Key, file_key: &Key) -> Option<Given<'a>> {
    match (inline(table, key), file_key.item(table)) {
        (given, None) => given,
        (None, Some(item)) => Some(from_file(item).unwrap_or(Given::Invalid)),
        (Some(_), Some(item)) => {
            item.problem(format!("is set together with \"{}\", expected only one of them", key.name()));
            Some(Given::Invalid)
        }
    }
}

/// The secret under a key that has no `_file` form.
pub(super) fn inline<'a>(table: &Table<'a>, key: &Key) -> Option<Given<'a>> {
    let is_secret = matches!(key.info.role(), Role::Secret | Role::SecretUrl);
    debug_assert!(is_secret, "{} is not declared as a secret", key.info.path);
    table.get_secret(key.name()).map(Given::Inline).or_else(|| table.is_swallowed(key.name()).then_some(Given::Invalid))
}

impl Given<'_> {
    /// The text of a secret that may be anything. After an error it is empty.
    pub fn text(self) -> String {
        self.checked().unwrap_or_default()
    }

    pub fn path(&self) -> Option<PathBuf> {
        if let Self::File(.., path) = self { Some(path.clone()) } else { None }
    }

    pub fn secret(self) -> Secret {
        Secret::new(self.text())
    }

    /// A secret for which an empty file means none: tools that write temporary credentials leave one for permanent keys.
    pub fn optional(self) -> Option<Secret> {
        (!matches!(&self, Self::File(_, text, _) if text.is_empty())).then(|| self.secret())
    }

    fn checked(&self) -> Option<String> {
        match self {
            Self::Inline(item) => item.credential().map(str::to_owned),
            Self::File(item, text, _) => {
                if text.contains('\n') {
                    item.warning("the file has several lines, and all of them are used as the value");
                }
                item.warn_if_odd(text);
                self.parse("the secret as its only line", |text| Ok::<_, &str>(text.to_owned()))
            }
            Self::Invalid => None,
        }
    }

    /// A secret with a syntax. `parse` must not quote it in its error.
    pub fn parse<T, E: Display>(&self, expected: &str, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let (item, why) = match self {
            Self::Invalid => return None,
            Self::Inline(item) => {
                item.warn_if_cut();
                return item.parse(expected, parse);
            }
            Self::File(item, text, _) if text.trim().is_empty() => (item, "the file is empty".to_owned()),
            Self::File(item, text, _) => match parse(text).or_else(|_| parse(text.trim())) {
                Ok(value) => return Some(value),
                Err(why) => (item, format!("the file's content {why}")),
            },
        };
        item.reject(format!("{why}, expected {expected}"))
    }
}

fn from_file(item: Item) -> Option<Given> {
    let item = item.verbatim();
    let written = item.path(values::PATH.of.expected)?;
    let path = item.notes().folder.join(&written);
    let content = match &item.notes().files {
        Some(files) => decode(files.get(&path)?),
        None => read(&path),
    };
    match content {
        Ok(text) => {
            item.notes().secret_files.borrow_mut().insert(path.clone());
            Some(Given::File(item, text, path))
        }
        Err(error) => {
            item.reject(format!("cannot read {}: {error}; check the path and its permissions", shown(&written)))
        }
    }
}

pub(super) fn read(path: &Path) -> io::Result<String> {
    // Opening a pipe may block forever, and it could not be read again on reload.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_PARSED as u64 + 1).read_to_end(&mut bytes)?;
    decode(&bytes)
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.len() > MAX_PARSED {
        return Err(io::Error::other(format!("it is larger than {MAX_PARSED} bytes")));
    }
    let text = encoding::decode(bytes).map_err(|_| io::Error::other(format!("it is not {}", encoding::EXPECTED)))?;
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

/// How an error names a file. What was written in place of a path may be the secret itself.
fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_in_folder = path.parent().is_some_and(|parent| parent.parent().is_some() && parent.is_dir());
    let is_path = is_in_folder || text.contains(['/', '.']) && redact::quotable(&text).is_some();
    if is_path { text.into_owned() } else { "the file".to_owned() }
}
