//! Selects one page of keys, in order, from sorted sources.

use std::collections::BTreeMap;

use rhio_core::object::keys::KeyPatterns;

use crate::hidden::HiddenFolders;

/// Which keys are listed, and how they are grouped.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Every key starts with it.
    pub prefix: String,
    /// Every key matches it.
    pub glob: Option<KeyPatterns>,
    /// Keys that contain it after the prefix are listed as one common prefix, as in S3.
    pub delimiter: Option<String>,
    /// Only keys after this one are listed. If it is a common prefix, all of its keys are skipped.
    pub after: Option<String>,
}

/// The first names that pass a filter: objects, and common prefixes as `None`.
#[derive(Debug)]
pub struct Page<T> {
    filter: Filter,
    limit: usize,
    items: BTreeMap<String, Option<T>>,
}

impl<T> Page<T> {
    /// An empty page of at most `limit` names.
    pub fn new(filter: Filter, limit: usize) -> Self {
        Self { filter, limit, items: BTreeMap::new() }
    }

    /// Merges a source into the page. A name that an earlier source has added keeps its value.
    ///
    /// `seek` returns the source's keys in order, from the first that is not less than its argument. `describe` returns
    /// `None` to skip a key. Apart from skipped keys and those that the glob rejects, one key is visited for each name.
    pub fn fill<K: AsRef<str>, V, I>(&mut self, seek: impl Fn(&str) -> I, describe: impl Fn(V) -> Option<T>)
    where
        I: Iterator<Item = (K, V)>,
    {
        let Filter { prefix, glob, delimiter, after } = self.filter.clone();
        let past_after = after.as_ref().map(|after| format!("{after}\0")).unwrap_or_default();
        let mut keys = seek(prefix.as_str().max(past_after.as_str()));
        let mut room = self.limit;
        while room > 0 {
            let Some((key, value)) = keys.next().filter(|(key, _)| key.as_ref().starts_with(&prefix)) else { break };
            let key = key.as_ref();
            if glob.as_ref().is_some_and(|glob| !glob.matches(key)) {
                continue;
            }
            let Some(object) = describe(value) else { continue };
            let folder = delimiter.as_ref().and_then(|delimiter| common_prefix(key, &prefix, delimiter));
            let name = folder.unwrap_or(key);
            if after.as_deref() != Some(name) {
                self.insert(name.to_owned(), folder.is_none().then_some(object));
                room -= 1;
            }
            if let Some(folder) = folder {
                let Some(end) = prefix_end(folder) else { break };
                keys = seek(&end);
            }
        }
    }

    /// Adds hidden folders as common prefixes.
    ///
    /// # Errors
    /// With the first hidden folder whose contents the listing would need.
    pub fn fill_hidden(&mut self, hidden: &HiddenFolders) -> Result<(), String> {
        let Filter { prefix, delimiter, .. } = &self.filter;
        if let Some(folder) = hidden.covering(prefix) {
            return Err(folder.to_owned());
        }
        if delimiter.as_deref() != Some("/") {
            let inside = hidden.iter_from(prefix).next().filter(|folder| folder.starts_with(prefix));
            return inside.map_or(Ok(()), |folder| Err(folder.to_owned()));
        }
        let mut folders = Page::new(self.filter.clone(), self.limit);
        folders.fill(|from| hidden.iter_from(from).map(|folder| (folder, ())), Some);
        folders.items.into_keys().for_each(|name| self.insert(name, None));
        Ok(())
    }

    fn insert(&mut self, name: String, object: Option<T>) {
        self.items.entry(name).or_insert(object);
        if self.items.len() > self.limit {
            self.items.pop_last();
        }
    }

    /// The names in order.
    pub fn into_items(self) -> BTreeMap<String, Option<T>> {
        self.items
    }
}

/// The key up to and including the first delimiter after the prefix.
fn common_prefix<'a>(key: &'a str, prefix: &str, delimiter: &str) -> Option<&'a str> {
    key.get(..prefix.len() + key.strip_prefix(prefix)?.find(delimiter)? + delimiter.len())
}

/// The least string that is greater than all with this prefix. UTF-8 sorts like its code points.
fn prefix_end(prefix: &str) -> Option<String> {
    let mut end = prefix.trim_end_matches(char::MAX).to_owned();
    let last = end.pop()?;
    end.push((last..=char::MAX).nth(1)?);
    Some(end)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use rhio_core::log::catalog::scope::ScopeMark;
    use rhio_core::log::catalog::{CatalogEntry, Unread};
    use rhio_core::object::ObjectKey;

    use super::*;
    use crate::hidden::REASON_NOT_A_FOLDER;

    const KEYS: [&str; 7] = ["d/z.txt", "b.csv", "d/e/y.csv", "a.txt", "d/x.csv", "d0", "c/w.txt"];

    /// Returns how many keys were visited.
    fn fill(page: &mut Page<()>, keys: &BTreeSet<String>) -> usize {
        let visited = Cell::new(0);
        let visit = |key| {
            visited.set(visited.get() + 1);
            (String::as_str(key), ())
        };
        page.fill(|from| keys.range(from.to_owned()..).map(visit), Some);
        visited.get()
    }

    /// All names, in pages of two.
    fn names(mut filter: Filter) -> String {
        let mut all = Vec::new();
        loop {
            let mut page = Page::new(filter.clone(), 2);
            fill(&mut page, &BTreeSet::from(KEYS.map(String::from)));
            let items = page.into_items();
            let Some(last) = items.keys().next_back() else { return all.join(" ") };
            assert!(items.len() <= 2 && items.iter().all(|(name, object)| object.is_none() == name.ends_with('/')));
            filter.after = Some(last.clone());
            all.extend(items.into_keys());
        }
    }

    #[test]
    fn pages_list_each_name_once_and_in_order() {
        let (delimiter, glob) = (Some("/".to_owned()), KeyPatterns::new(&["*.csv".to_owned()]).ok());
        assert_eq!(names(Filter::default()), "a.txt b.csv c/w.txt d/e/y.csv d/x.csv d/z.txt d0");
        let folders = Filter { delimiter, ..Filter::default() };
        assert_eq!(names(folders.clone()), "a.txt b.csv c/ d/ d0");
        assert_eq!(names(Filter { prefix: "d/".into(), ..folders.clone() }), "d/e/ d/x.csv d/z.txt");
        assert_eq!(names(Filter { glob, ..folders }), "b.csv d/");
    }

    #[test]
    fn seeking_agrees_with_a_scan_and_visits_one_key_per_name() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut text = |min: usize, max: usize| -> String {
            let len = rng.usize(min..=max);
            (0..len).map(|_| rng.choice(['\0', '/', '0', '\u{d7ff}', char::MAX]).unwrap()).collect()
        };
        let sources: [BTreeSet<String>; 2] = std::array::from_fn(|_| (0..150).map(|_| text(1, 5)).collect());
        for limit in (0..8).cycle().take(2_000) {
            let (prefix, delimiter, after) = (text(0, 2), text(1, 2), text(0, 3));
            let keys = sources.iter().flatten().filter(|key| key.starts_with(&prefix) && **key > after);
            let names = keys.map(|key| common_prefix(key, &prefix, &delimiter).unwrap_or(key).to_owned());
            let expected: BTreeSet<String> = names.filter(|name| *name != after).collect();
            let filter = Filter { prefix, glob: None, delimiter: Some(delimiter), after: Some(after) };
            let mut page = Page::new(filter.clone(), limit);
            for source in &sources {
                assert!(fill(&mut page, source) <= limit + 1);
            }
            assert!(page.into_items().keys().eq(expected.iter().take(limit)), "{filter:?}");
        }
    }

    #[test]
    fn a_hidden_folder_is_listed_but_its_contents_are_unknown() {
        let mut hidden = HiddenFolders::default();
        hidden.apply(&ScopeMark::Begin("scope").entry());
        for name in ["a/b", ".rhio", "readable", "link"] {
            hidden.apply(&CatalogEntry::Unread(Unread::hidden(name, "denied").unwrap()));
        }
        hidden.apply(&CatalogEntry::Delete(ObjectKey::new("readable/").unwrap()));
        hidden.apply(&CatalogEntry::Unread(Unread::hidden("link", REASON_NOT_A_FOLDER).unwrap()));
        for (prefix, delimiter, expected) in [
            ("", Some("/"), Ok("a/")),
            ("a/", Some("/"), Ok("a/b/")),
            ("a/b/", Some("/"), Err("a/b/")),
            ("a/b/c", None, Err("a/b/")),
            ("a", None, Err("a/b/")),
            ("a/bc", None, Ok("")),
            ("l", None, Ok("")),
        ] {
            let filter = Filter { prefix: prefix.into(), delimiter: delimiter.map(String::from), ..Filter::default() };
            let mut page = Page::<()>::new(filter, 10);
            let names = page.fill_hidden(&hidden).map(|()| page.into_items().into_keys().collect::<String>());
            assert_eq!(names.as_deref().map_err(String::as_str), expected, "{prefix}");
        }
    }
}
