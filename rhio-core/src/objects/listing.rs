//! Selects one page of keys, in order, from keys that come in any order.

use std::collections::BTreeMap;

use crate::objects::keys::KeyPatterns;

/// Which keys are listed, and how they are grouped.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Every key starts with it.
    pub prefix: String,
    /// Every key matches it.
    pub glob: Option<KeyPatterns>,
    /// Keys that contain it after the prefix are listed as one common prefix, as in S3.
    pub delimiter: Option<String>,
    /// Only names after this one are listed.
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

    /// Considers an object. `describe` runs only if the page keeps it for now.
    pub fn offer(&mut self, key: &str, describe: impl FnOnce() -> T) {
        let Filter { prefix, glob, delimiter, after } = &self.filter;
        let Some(rest) = key.strip_prefix(prefix) else { return };
        let end = delimiter.as_ref().and_then(|delimiter| Some(prefix.len() + rest.find(delimiter)? + delimiter.len()));
        let name = end.map_or(key, |end| &key[..end]);
        let is_beyond =
            self.items.len() >= self.limit && self.items.keys().next_back().is_none_or(|last| name > last.as_str());
        if is_beyond
            || after.as_deref().is_some_and(|after| name <= after)
            || self.items.contains_key(name)
            || glob.as_ref().is_some_and(|glob| !glob.matches(key))
        {
            return;
        }
        self.items.insert(name.to_owned(), end.is_none().then(describe));
        if self.items.len() > self.limit {
            self.items.pop_last();
        }
    }

    /// The names in order.
    pub fn into_items(self) -> BTreeMap<String, Option<T>> {
        self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 7] = ["d/z.txt", "b.csv", "d/e/y.csv", "a.txt", "d/x.csv", "d0", "c/w.txt"];

    /// All names, in pages of two.
    fn names(mut filter: Filter) -> String {
        let mut all = Vec::new();
        loop {
            let mut page = Page::new(filter.clone(), 2);
            KEYS.iter().for_each(|key| page.offer(key, || ()));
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
}
