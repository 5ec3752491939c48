//! How a message names a key that rhio does not know. A typing error easily turns a secret into a key.

use rhio_key::redact::{self, REDACTED};

use super::key_info::KeyInfo;

/// What names of credentials are made of, here and in other programs.
const CREDENTIAL_WORDS: &[&str] = &[
    "access", "auth", "aws", "creds", "file", "id", "jwt", "key", "name", "nkey", "pass", "passwd", "password",
    "secret", "seed", "session", "token", "user", "username",
];

/// What is known about an unknown key besides its name.
#[derive(Clone, Copy, Default)]
pub(super) struct Context {
    /// It has no value, like the second half of `{password: open,sesame}`.
    pub is_bare: bool,
    /// It stands among credentials.
    pub in_credentials: bool,
    /// It is nearly the name of a known key.
    pub is_near_miss: bool,
}

/// The name of a key, unless it may be a secret.
pub(super) fn shown<'n>(name: &'n str, context: Context, keys: &[&KeyInfo]) -> &'n str {
    let is_identifier = name.len() <= 64
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b))
        && redact::quotable(name).is_some();
    let is_vocabulary = || name.split(['_', '-']).all(|word| is_known_word(word, keys));
    let is_safe = is_identifier
        && match context {
            Context { in_credentials: true, is_bare, is_near_miss } => !is_bare && (is_near_miss || is_vocabulary()),
            Context { is_bare, is_near_miss, .. } => !is_bare || is_near_miss,
        };
    if is_safe { name } else { REDACTED }
}

/// Whether a word occurs in the name of a credential or of any configuration key. Such a word is public.
fn is_known_word(word: &str, keys: &[&KeyInfo]) -> bool {
    let of_keys = keys.iter().flat_map(|key| key.path.split(['.', '_', '[', ']']));
    CREDENTIAL_WORDS.iter().copied().chain(of_keys).any(|known| known.eq_ignore_ascii_case(word))
}

/// The known key that an unknown one begins with, when it looks like a key and its value run together.
pub(super) fn run_together<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    known.iter().copied().find(|key| name.strip_prefix(key).is_some_and(|rest| rest.starts_with([':', '=', ' '])))
}
