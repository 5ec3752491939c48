//! Keeps secrets out of messages that quote what an operator typed.
//!
//! A value that is known to be a secret is a [`rhio_core::secret::Secret`]. This module is for secrets in the wrong place:
//! a key given as a path, a password inside a URL, or a typing error that joins a password to another value.

use std::borrow::Cow;
use std::path::Path;

use rhio_core::text::visible;

/// Stands for text that is not shown.
pub const REDACTED: &str = "[redacted]";

/// Characters of a value that an error quotes.
const MAX_QUOTED: usize = 80;
/// Terms that label a secret, in lower case.
const LABELS: [&str; 10] = ["pass", "passwd", "password", "secret", "token", "key", "seed", "jwt", "bearer", "basic"];

/// A rejected value as an error may quote it: shortened, or `None` when it may hold a secret.
pub fn quotable(value: &str) -> Option<String> {
    let mut short: String = value.chars().take(MAX_QUOTED).collect();
    if short.len() < value.len() {
        short.push('…');
    }
    // The whole value counts: the '@' that marks a password may come after the part that is quoted.
    let has_user_info = value.contains('@') || value.contains("://") && value.contains(['?', '#']);
    let is_secret = has_user_info || value.contains("-----") || has_token(value) || has_pair(&short);
    (!is_secret).then_some(short)
}

/// A rejected command line argument as an error may quote it: without a secret or a control character.
pub fn argument(typed: &str) -> String {
    let quoted = quotable(typed).filter(|_| check_path(typed.as_ref()).is_ok());
    quoted.map_or_else(|| REDACTED.to_owned(), |text| visible(text.as_bytes()))
}

/// Whether a text contains a long word that looks generated: hex, base32 or base64.
fn has_token(text: &str) -> bool {
    let is_generated = |word: &str| word.len() >= 32 || word.len() >= 16 && word.contains(|c: char| c.is_ascii_digit());
    let is_base64 = text.len() >= 40 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b));
    is_base64 || text.split(|c: char| !c.is_ascii_alphanumeric()).any(is_generated)
}

/// Whether a text contains `user:password`, or a label such as `token=` before a value.
fn has_pair(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let is_labelled = |(at, _)| text.get(..at).is_some_and(|head| LABELS.iter().any(|label| head.ends_with(label)));
    let is_port = |tail: &str| tail.split(['/', ']']).next().unwrap_or_default().bytes().all(|b| b.is_ascii_digit());
    text.match_indices([':', '=', ' ', '\t', '\n']).any(is_labelled) || !text.split(':').skip(1).all(is_port)
}

/// Refuses a key, a seed, a token or the content of a key file that is given in place of a path, without quoting it.
/// A file with such a name can be named as `./name`.
pub fn check_path(path: &Path) -> Result<(), &'static str> {
    let text = path.to_string_lossy();
    let text = text.trim_matches(|c: char| c.is_whitespace() || "\"',;\u{feff}".contains(c));
    let consists_of = |others: &[u8]| text.bytes().all(|b| b.is_ascii_alphanumeric() || others.contains(&b));
    let is_word = consists_of(b"+")
        && (text.contains(|c: char| c.is_ascii_digit()) || text.bytes().all(|b| b.is_ascii_hexdigit()));
    let is_base64 = consists_of(b"+/=") && text.ends_with('=');
    let is_jwt = consists_of(b"-_.") && text.starts_with("eyJ");
    let is_content = text.contains("-----BEGIN") || text.contains('\n');
    if is_content || text.len() >= 32 && (is_word || is_base64 || is_jwt) {
        return Err("looks like a key, not the path of a key file (if it is a file name, prefix it with ./)");
    }
    Ok(())
}

/// The text without the user information and the query of any URL in it.
///
/// No quote, backslash or white space is removed, so JSON stays JSON.
pub fn urls(text: &str) -> Cow<'_, str> {
    if !text.contains("://") {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\\')).unwrap_or(after.len());
        let (mut url, tail) = after.split_at(end);
        out.extend([before, "://"]);
        // An '@' in a path is no secret. A ':' before it that begins no port belongs to a password with a '/' in it.
        let authority = url.split('/').next().unwrap_or_default();
        let port = authority.rsplit(']').next().and_then(|tail| tail.split_once(':')).map(|(_, port)| port);
        if let Some((_, host)) = url.rsplit_once('@')
            && (authority.contains('@') || port.is_some_and(|port| port.parse::<u16>().is_err()))
        {
            out.extend([REDACTED, "@"]);
            url = host;
        }
        match url.split_once('?').filter(|(_, query)| query.contains('=')) {
            Some((place, _)) => out.extend([place, "?", REDACTED]),
            None => out.push_str(url),
        }
        rest = tail;
    }
    out.push_str(rest);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: &str = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY";

    #[test]
    fn ordinary_mistakes_are_quoted_and_possible_secrets_are_not() {
        for plain in ["many", "65536", "5 parsecs", "udp://host:9102", "rhio=LOUD", "a..b", "--password", "1.5Mbit/s"] {
            assert_eq!(quotable(plain).as_deref(), Some(plain));
        }
        assert_eq!(quotable(&"a.".repeat(500)).unwrap().chars().count(), MAX_QUOTED + 1);
        let late = format!("{}@host", "a-".repeat(100));
        for secret in [SEED, &"ab".repeat(32), &late, "u:sesame", "known password:123", "token=x", "http://h?x=y"] {
            assert_eq!(quotable(secret), None, "{secret}");
        }
    }

    #[test]
    fn keys_are_told_from_paths() {
        let hex = "1f".repeat(32);
        let base64 = format!("{}/{}=", "A".repeat(20), "b".repeat(22));
        for key in [&hex, &format!("0x{hex}\n"), &"ab".repeat(32), &base64, SEED, "-----BEGIN PRIVATE KEY-----"] {
            assert!(check_path(Path::new(key)).is_err(), "{key}");
        }
        for path in ["key", &format!("./{hex}"), &format!("/var/lib/volumes/{hex}/key"), &format!("{hex}.txt")] {
            assert_eq!(check_path(Path::new(path)), Ok(()), "{path}");
        }
    }

    #[test]
    fn urls_lose_credentials_and_nothing_else() {
        for (text, expected) in [
            ("via http://u:p@ss@proxy:1/ now", "via http://[redacted]@proxy:1/ now"),
            ("http://u:p/ss@h", "http://[redacted]@h"),
            (
                r#"{"a":"https://h/p?sig=x","b":"tls://t@h"}"#,
                r#"{"a":"https://h/p?[redacted]","b":"tls://[redacted]@h"}"#,
            ),
            ("http://[::1]:9000/b/me@2x.png", "http://[::1]:9000/b/me@2x.png"),
            ("is it http://h:1? Ask me@example.org", "is it http://h:1? Ask me@example.org"),
        ] {
            assert_eq!(urls(text), expected);
        }
    }
}
