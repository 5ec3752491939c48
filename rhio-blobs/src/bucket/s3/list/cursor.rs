//! The pagination cursor of a listing, which guarantees that the listing ends.
//!
//! If a continuation token is missing, repeated or leads to an earlier page, the listing continues with `start-after`.
//! If that repeats a page too, it fails. Brent's algorithm detects a cycle of any length: the cursor keeps the
//! fingerprint of one page, and replaces it whenever the number of pages has doubled.

use serde::{Deserialize, Serialize};

use crate::bucket::s3::protocol::xml::{ListPage, NameFidelity};

/// The maximum number of consecutive empty pages. Some are normal after a mass delete.
const MAX_EMPTY_PAGES: u32 = 10_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    pages: u64,
    /// Consecutive pages without an entry.
    empty: u32,
    /// The fingerprint of the page that later ones are compared with, to detect a cycle.
    mark: String,
    last_key: Option<String>,
    token: Option<String>,
    /// The server's tokens have failed, so the listing continues with `start-after`.
    pub(super) distrusts_tokens: bool,
}

impl Cursor {
    pub(super) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(super) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// The parameter that requests the page at this position.
    pub(super) fn query(&self) -> Option<(&'static str, &str)> {
        let token = self.token.as_deref().map(|token| ("continuation-token", token));
        token.or(self.last_key.as_deref().map(|key| ("start-after", key)))
    }

    /// The position after this page; `None` at the end. Fails if the listing cannot continue, or would never end.
    pub(super) fn advance(mut self, page: &ListPage) -> Result<Option<Self>, &'static str> {
        const REPEATS: &str = "the server's listing does not advance: it repeats an earlier page";
        if !page.is_truncated {
            return Ok(None);
        }
        self.empty = if page.entries.is_empty() { self.empty + 1 } else { 0 };
        if self.empty > MAX_EMPTY_PAGES {
            return Err("the server's listing returned too many consecutive empty pages");
        }
        // Compare first keys, which never repeat in a listing. Tokens may be different each time.
        let fingerprint = page.entries.first().map_or((None, page.token.as_ref()), |entry| (Some(&entry.name), None));
        let fingerprint = blake3::hash(format!("{fingerprint:?}").as_bytes()).to_hex()[..16].to_owned();
        let repeats = fingerprint == self.mark;
        if repeats && self.distrusts_tokens {
            return Err(REPEATS);
        }
        self.pages += 1;
        if self.pages.is_power_of_two() {
            self.mark = fingerprint;
        }
        // A name that the server has altered, for example to make it valid XML, cannot serve as `start-after`.
        let last = page.entries.iter().rfind(|entry| entry.fidelity == NameFidelity::Exact && !entry.name.is_empty());
        if let Some(last) = last {
            self.last_key = Some(last.name.clone());
        }
        let is_usable = !repeats && page.token.is_some() && page.token != self.token;
        // Once tokens are distrusted, one is followed only past a page that has no key for `start-after`.
        if is_usable && (!self.distrusts_tokens || last.is_none()) {
            return Ok(Some(Self { token: page.token.clone(), ..self }));
        }
        if self.last_key.is_none() || self.distrusts_tokens && last.is_none() {
            return Err(match page.token {
                Some(_) => REPEATS,
                None => "the server's listing is truncated but has no continuation token",
            });
        }
        if !self.distrusts_tokens {
            // The pages that follow may have been seen in the cycle.
            (self.pages, self.mark) = (0, String::new());
        }
        Ok(Some(Self { token: None, distrusts_tokens: true, ..self }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::bucket::s3::protocol::xml::ListEntry;

    /// Lists to the end. `server` gets the request's number and parameter, and returns a key, if any, and a token. The
    /// key `end` ends the listing.
    fn list(
        max_pages: usize,
        end: usize,
        server: impl Fn(usize, Option<(&str, &str)>) -> (Option<usize>, Option<String>),
    ) -> Result<BTreeSet<usize>, &'static str> {
        let (mut cursor, mut keys) = (Cursor::default(), BTreeSet::new());
        for number in 1..=max_pages {
            let (key, token) = server(number, cursor.query());
            keys.extend(key);
            let entries =
                key.map(|key| ListEntry { name: key.to_string(), ..ListEntry::default() }).into_iter().collect();
            match cursor.advance(&ListPage { entries, is_truncated: key != Some(end), token })? {
                Some(next) => cursor = Cursor::decode(&next.encode()).unwrap(),
                None => return Ok(keys),
            }
        }
        panic!("no end after {max_pages} pages")
    }

    #[test]
    fn a_cycle_of_any_length_is_left_with_start_after_or_fails() {
        for (before, round) in [(0, 1), (1, 1), (0, 2), (1, 2), (3, 5), (100, 1), (7, 64), (1000, 999)] {
            let at = |page: usize| if page < before { page } else { before + (page - before) % round };
            let by_token = |query: Option<(&str, &str)>| match query {
                Some(("continuation-token", token)) => token.parse().unwrap(),
                _ => 0,
            };
            let (max, end) = (6 * (before + round) + 10, before + round + 3);
            let listed = list(max, end, |_, query| match query {
                Some(("start-after", key)) => (Some(key.parse::<usize>().unwrap() + 1), Some("0".into())),
                _ => (Some(by_token(query)), Some(at(by_token(query) + 1).to_string())),
            });
            assert_eq!(listed, Ok((0..=end).collect()));
            // These servers ignore `start-after`: with keys, without any, and with a new token each time.
            let next = |query: Option<(&str, &str)>| Some(at(by_token(query) + 1).to_string());
            assert!(list(max, end, |_, query| (Some(by_token(query)), next(query))).is_err());
            assert!(list(max, end, |_, query| (None, next(query))).is_err());
            assert!(list(2 * max, end, |number, _| (Some(at(number - 1)), Some(format!("new-{number}")))).is_err());
        }
        let endless = list(MAX_EMPTY_PAGES as usize + 1, 0, |number, _| (None, Some(number.to_string())));
        assert!(endless.unwrap_err().contains("empty pages"));
    }

    #[test]
    fn a_long_listing_follows_its_tokens() {
        let token = |number: usize| format!("-{number}-\u{e9}=/\"");
        let listed = list(4000, 4000, |number, query| {
            assert!(number == 1 || query == Some(("continuation-token", &token(number - 1))));
            // Some pages are empty.
            ((number % 7 > 0).then_some(number), Some(token(number)))
        });
        assert_eq!(listed.unwrap().len(), 4000 - 4000 / 7);
    }
}
