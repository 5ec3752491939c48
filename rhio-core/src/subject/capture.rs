//! Derives the subjects of a destination stream that rhio creates from the filters of the subscriptions that write to
//! it. It refuses those through which the publishing node (the author) could reach an API of NATS or rhio.

use std::collections::BTreeMap;

use thiserror::Error;

use crate::subject::Filter;

/// First tokens of the requests, replies and state of NATS and rhio. An author could write to them if a stream captured them.
const RESERVED: [&str; 13] = [
    "$JS",
    "$JSC",
    "$NRG",
    "$SYS",
    "$SRV",
    "$MQTT",
    "$RHIO",
    "_INBOX",
    "_R_",
    "_GR_",
    "rhio",
    "rhio-deltas",
    "rhio-index",
];

/// Why the subjects do not follow from the subscriptions.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum SubjectsError {
    #[error("'{0}' overlaps subjects of NATS or rhio; narrow 'subject', or set create.subjects")]
    Reserved(Filter),
    /// Clients would not find the KV bucket or object store.
    #[error(
        "its name does not fit '{0}': KV_x holds '$KV.x.>' and OBJ_x holds '$O.x.>'; correct 'stream' or \
         'local_subject', or set create.subjects"
    )]
    Misnamed(Filter),
}

/// Disjoint subjects that cover `filters`.
pub fn derive(stream: &str, filters: &[Filter], inbox_prefix: &str) -> Result<Vec<Filter>, SubjectsError> {
    let store = store_subjects(stream);
    if !store.is_empty() {
        return match filters.iter().find(|filter| !store.iter().any(|subject| subject.overlaps(filter))) {
            Some(other) => Err(SubjectsError::Misnamed(other.clone())),
            None => Ok(store),
        };
    }
    let subjects = merge(filters);
    for subject in &subjects {
        let is_below = |prefix: &str| Filter::parse(&format!("{prefix}.>")).is_ok_and(|all| all.overlaps(subject));
        if RESERVED.into_iter().any(is_below) || is_below(inbox_prefix) {
            return Err(SubjectsError::Reserved(subject.clone()));
        }
        if is_below("$KV") || is_below("$O") {
            return Err(SubjectsError::Misnamed(subject.clone()));
        }
    }
    Ok(subjects)
}

/// Puts a copy's subjects in the order of its source's, and the others last. NATS refuses an application's create call if
/// only that order differs.
pub fn in_order_of(source: &[Filter], subjects: &[Filter]) -> Vec<Filter> {
    let positions: BTreeMap<&Filter, usize> = source.iter().zip(0..).collect();
    let mut ordered = subjects.to_vec();
    ordered.sort_by_key(|subject| positions.get(subject).copied().unwrap_or(usize::MAX));
    ordered
}

/// Whether a copy of this name can capture only what is meant for a KV bucket or object store.
pub fn is_store(stream: &str) -> bool {
    !store_subjects(stream).is_empty()
}

/// The subjects that clients expect of a KV bucket or object store; empty for another stream.
fn store_subjects(stream: &str) -> Vec<Filter> {
    let subjects = match stream.split_once('_') {
        Some(("KV", bucket)) => vec![format!("$KV.{bucket}.>")],
        Some(("OBJ", bucket)) => vec![format!("$O.{bucket}.C.>"), format!("$O.{bucket}.M.>")],
        _ => Vec::new(),
    };
    subjects.iter().filter_map(|subject| Filter::parse(subject).ok()).collect()
}

/// NATS refuses a stream whose own subjects overlap.
fn merge(filters: &[Filter]) -> Vec<Filter> {
    let mut merged: Vec<Filter> = Vec::new();
    for filter in filters {
        let mut filter = filter.clone();
        while let Some((index, both)) = merged.iter().enumerate().find_map(|(i, it)| Some((i, widen(it, &filter)?))) {
            merged.swap_remove(index);
            filter = both;
        }
        merged.push(filter);
    }
    merged.sort();
    merged
}

/// The narrowest filter that covers both, if they overlap.
fn widen(a: &Filter, b: &Filter) -> Option<Filter> {
    if !a.overlaps(b) {
        return None;
    }
    let tokens = a.as_str().split('.').zip(b.as_str().split('.')).map(|pair| match pair {
        (">", _) | (_, ">") => ">",
        (a, b) if a == b => a,
        _ => "*",
    });
    Filter::parse(&tokens.collect::<Vec<_>>().join(".")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn derived(stream: &str, filters: &str) -> Result<String, SubjectsError> {
        let filters: Vec<_> = filters.split(' ').map(|filter| Filter::parse(filter).unwrap()).collect();
        Ok(derive(stream, &filters, "replies")?.iter().map(Filter::as_str).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn overlapping_filters_are_merged() {
        assert_eq!(derived("S", "t s.a.b s.> t").unwrap(), "s.> t");
        assert_eq!(derived("S", "s.x.y s.a.* s.*.b").unwrap(), "s.*.*");
    }

    #[test]
    fn stores_get_the_subjects_that_clients_expect() {
        assert_eq!(derived("KV_a_b", "$KV.a_b.eu.>").unwrap(), "$KV.a_b.>");
        assert_eq!(derived("OBJ_x", "$O.x.>").unwrap(), "$O.x.C.> $O.x.M.>");
        for stream in ["KV_y", "OBJ_x", "x"] {
            assert!(matches!(derived(stream, "$KV.x.>"), Err(SubjectsError::Misnamed(_))), "{stream}");
        }
    }

    #[test]
    fn reserved_subjects_are_refused() {
        for filter in [">", "*.a", "rhio.invite", "$JS.API.>", "replies.>"] {
            assert!(matches!(derived("S", filter), Err(SubjectsError::Reserved(_))), "{filter}");
        }
    }
}
