//! Listings that come to an end.
//!
//! A server may answer with pages that it has given before, for ever. So what asks for the next page also says what the
//! listing has shown: how many pages there were, and how one of them began. That one is replaced by the newest whenever
//! their number has doubled, so that a circle of any length is noticed.

use crate::bucket::Page;

/// Most pages without any object that come one after the other. Where much was deleted there may be some.
const MOST_EMPTY: u32 = 10_000;

/// How far a listing is.
#[derive(Debug, Default)]
pub(super) struct Course {
    pages: u64,
    /// Pages without an object since the last one that had some.
    empty: u32,
    /// How one of the pages began.
    mark: String,
}

impl Course {
    /// Reads what [`Course::next`] has made: how far the listing is, and what the server wants to be told.
    pub(super) fn read(text: &str) -> Option<(Self, &str)> {
        let mut parts = text.splitn(4, '-');
        let (pages, empty) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((Self { pages, empty, mark: parts.next()?.to_owned() }, parts.next()?))
    }

    /// What asks for the page after this one; `None` at the end.
    ///
    /// # Errors
    /// When there is no end.
    pub(super) fn next(self, page: &Page) -> Result<Option<String>, &'static str> {
        let Some(token) = &page.next else { return Ok(None) };
        // No key comes twice in a listing, whatever its order. A server may make up a new token each time.
        let begin = page.objects.first().map_or((None, &**token), |object| (Some(&object.key), ""));
        let begin = blake3::hash(format!("{begin:?}").as_bytes()).to_hex()[..16].to_owned();
        if begin == self.mark {
            return Err("the server's listing does not advance: it repeats an earlier page");
        }
        let empty = if page.objects.is_empty() { self.empty + 1 } else { 0 };
        if empty > MOST_EMPTY {
            return Err("the server's listing returned too many consecutive empty pages");
        }
        let pages = self.pages + 1;
        let mark = if pages.is_power_of_two() { begin } else { self.mark };
        Ok(Some(format!("{pages}-{empty}-{mark}-{token}")))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::ObjectKey;

    use super::*;
    use crate::bucket::{Etag, Listed};

    /// Asks for pages until there is no next one, or an error, or too many. `server` says which object follows after a token, if
    /// any, and the next token.
    fn pages(most: usize, server: impl Fn(usize, &str) -> (Option<usize>, Option<String>)) -> Result<usize, usize> {
        let mut from: Option<String> = None;
        for number in 1..=most {
            let (course, token) = from.as_deref().map_or_else(Default::default, |from| Course::read(from).unwrap());
            let (object, next) = server(number, token);
            let listed = |object: usize| Listed {
                key: ObjectKey::new(format!("k{object}")).unwrap(),
                size: 1,
                etag: Etag("e".into()),
                modified: 0,
            };
            let page = Page { objects: object.map(listed).into_iter().collect(), next, ..Page::default() };
            match course.next(&page) {
                Ok(Some(next)) => from = Some(next),
                Ok(None) => return Ok(number),
                Err(_) => return Err(number),
            }
        }
        panic!("it goes on after {most} pages")
    }

    #[test]
    fn a_circle_of_any_length_is_noticed_soon() {
        for (before, round) in [(0, 1), (1, 1), (0, 2), (1, 2), (3, 5), (100, 1), (7, 64), (1000, 999)] {
            let at = |page: usize| if page < before { page } else { before + (page - before) % round };
            // Page after page, each named by the token that leads to it; with objects, and without any.
            let of = |token: &str| token.parse::<usize>().unwrap_or(0);
            let most = 3 * (before + round) + 1;
            assert!(pages(most, |_, token| (Some(of(token)), Some(at(of(token) + 1).to_string()))).is_err());
            assert!(pages(most, |_, token| (None, Some(at(of(token) + 1).to_string()))).is_err());
            // Each token is new.
            assert!(pages(most, |number, _| (Some(at(number - 1)), Some(format!("new-{number}")))).is_err());
        }
        let without_end = pages(MOST_EMPTY as usize + 2, |number, _| (None, Some(number.to_string())));
        assert_eq!(without_end, Err(MOST_EMPTY as usize + 1));
    }

    #[test]
    fn a_long_listing_comes_to_its_end() {
        let odd = |number: usize| format!("-{number}-\u{e9}=/");
        let listed = pages(5000, |number, token| {
            assert!(number == 1 || token == odd(number - 1));
            // Some pages have nothing.
            ((number % 7 > 0).then_some(number), (number < 4000).then(|| odd(number)))
        });
        assert_eq!(listed, Ok(4000));
    }
}
