//! Detects conflicts between the entries of a list.

#![expect(clippy::indexing_slicing, reason = "an index of the same list")]

use std::collections::BTreeMap;
use std::collections::hash_map::{Entry, HashMap};

use rhio_core::id::PublicKey;
use rhio_core::settings::router::{
    Conflict, Node, PeerRef, PublishBucket, PublishSubject, SubscribeBucket, SubscribeSubject,
};

use crate::reader::{At, Located, Notes};

/// Bytes of names that are compared in one list. It is enough for about 2,000 subjects of one stream that are equal up to
/// their first wildcard; other names are hardly compared at all.
const MAX_COMPARED: usize = 1 << 27;
/// What one comparison costs besides its bytes.
const COMPARISON: usize = 32;

/// Calls `clash` for every entry and those before it that it can clash with; what it returns is what is wrong with the
/// later one. `scope` gives an entry's group and name. Entries can clash when they are in one group, and the name of one up
/// to its first wildcard begins the name of the other.
fn each_pair<T>(
    notes: &Notes,
    entries: &Located<T>,
    scope: impl Fn(&T) -> (String, &str),
    clash: impl Fn(&T, &T, &At) -> Option<String>,
) {
    let prefix = |(i, (_, entry)): (usize, &(At, T))| {
        let (group, name) = scope(entry);
        let literal = name.split_once(['*', '>']).map_or_else(|| format!("{name} "), |(start, _)| start.to_owned());
        (format!("{group} {literal}"), i, name.len())
    };
    let mut sorted: Vec<_> = entries.iter().enumerate().map(prefix).collect();
    sorted.sort_unstable();
    let mut compared = 0;
    let mut reported = vec![false; entries.len()];
    for (place, (prefix, a, len)) in sorted.iter().enumerate() {
        for (_, b, other_len) in sorted[place + 1..].iter().take_while(|(other, ..)| other.starts_with(prefix)) {
            let earlier = *a.min(b);
            let later = *a.max(b);
            let (before, other) = &entries[earlier];
            let (at, entry) = &entries[later];
            compared += COMPARISON + len.min(other_len);
            if compared > MAX_COMPARED {
                let message = "too many entries share a prefix to check them for overlaps; combine them with wildcards";
                return notes.problem(&at.origin, &at.key, message.into());
            }
            if !reported[later]
                && let Some(message) = clash(entry, other, before)
            {
                reported[later] = true;
                notes.problem(&at.origin, &at.key, message);
            }
            if notes.problems.borrow().is_full() {
                return;
            }
        }
    }
}

fn values<T>(entries: Located<T>) -> Vec<T> {
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// A node that is listed twice is one node with all the addresses.
pub(super) fn nodes(notes: &Notes, entries: Located<Node>) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    let mut places = HashMap::new();
    let mut names = HashMap::new();
    for (at, node) in entries {
        if let Some(name) = &node.name {
            let (key, before) = names.entry(name.clone()).or_insert_with(|| (node.public_key, at.clone()));
            if *key != node.public_key {
                name_taken(notes, &at, name, before);
            }
        }
        match places.entry(node.public_key) {
            Entry::Vacant(place) => {
                place.insert(nodes.len());
                nodes.push(node);
            }
            Entry::Occupied(place) => {
                let known = &mut nodes[*place.get()];
                let message = format!("{} is listed twice; the endpoints of both entries are used", node.public_key);
                notes.warning(&at.origin, &at.key, message);
                match (&known.name, node.name) {
                    (Some(first), Some(second)) if *first != second => {
                        let message =
                            format!("names the node \"{first}\" also \"{second}\", expected one name per public key");
                        notes.problem(&at.origin, &at.key, message);
                    }
                    (None, name) => known.name = name,
                    _ => {}
                }
                known.endpoints.extend(node.endpoints);
                known.max_rate = known.max_rate.or(node.max_rate);
            }
        }
    }
    nodes
}

/// Commands address an entry by its name, whether it is about subjects or a bucket.
pub(super) fn entry_names<'e>(notes: &Notes, entries: impl Iterator<Item = (&'e At, &'e Option<String>)>) {
    let mut seen = HashMap::new();
    for (at, name) in entries.filter_map(|(at, name)| Some((entry_of(at), name.as_deref()?))) {
        match seen.entry(name) {
            Entry::Vacant(place) => {
                place.insert(at);
            }
            Entry::Occupied(before) => name_taken(notes, &at, name, before.get()),
        }
    }
}

/// Refuses a pattern that repeats an earlier one. Other conflicts depend on what they match, so the router finds them.
pub(super) fn distinct_patterns<T, K: Ord>(notes: &Notes, entries: Located<T>, identity: impl Fn(&T) -> K) -> Vec<T> {
    let mut first = BTreeMap::new();
    for (at, entry) in &entries {
        let before = *first.entry(identity(entry)).or_insert(at);
        if before.key != at.key {
            let message = format!("selects the same as {}, expected it once", entry_of(before));
            notes.problem(&at.origin, &entry_of(at).key, message);
        }
    }
    values(entries)
}

/// The list entry that a place is in.
fn entry_of(at: &At) -> At {
    At { origin: at.origin.clone(), key: at.key.split_inclusive(']').next().unwrap_or_default().to_owned() }
}

fn name_taken(notes: &Notes, entry: &At, name: &str, before: &At) {
    let message = format!("\"{name}\" is already the name of {before}, expected a unique name");
    notes.problem(&entry.origin, &format!("{}.name", entry.key), message);
}

pub(super) fn published_buckets(notes: &Notes, entries: Located<PublishBucket>) -> Vec<PublishBucket> {
    let clash = |entry: &PublishBucket, other: &PublishBucket, before: &At| {
        let same = entry.bucket == other.bucket;
        same.then(|| format!("\"{}\" is already published by {before}, expected it once", entry.bucket))
    };
    each_pair(notes, &entries, |entry| (String::new(), entry.bucket.as_str()), clash);
    values(entries)
}

/// Nested filters are fine: two logs, each complete. With a partial overlap, a message's log would be ambiguous.
pub(super) fn published_subjects(notes: &Notes, entries: Located<PublishSubject>) -> Vec<PublishSubject> {
    let clash = |entry: &PublishSubject, other: &PublishSubject, before: &At| {
        let a = &entry.subject;
        let b = &other.subject;
        if entry.stream != other.stream || !a.overlaps(b) {
            return None;
        }
        let stream = &entry.stream;
        if a == b {
            return Some(format!("\"{a}\" of stream \"{stream}\" is already published by {before}, expected it once"));
        }
        (!a.covers(b) && !b.covers(a)).then(|| {
            format!(
                "\"{a}\" partly overlaps \"{b}\" of the same stream \"{stream}\" ({before}), \
                 expected disjoint or nested subject filters"
            )
        })
    };
    each_pair(notes, &entries, |entry| (entry.stream.clone(), entry.subject.as_str()), clash);
    values(entries)
}

pub(super) fn subscribed_buckets(notes: &Notes, entries: Located<SubscribeBucket>) -> Vec<SubscribeBucket> {
    each_pair(
        notes,
        &entries,
        |entry| match &entry.local_bucket {
            Some(bucket) => (String::new(), bucket.as_str()),
            None => (entry.author.to_string(), entry.remote_bucket.as_str()),
        },
        |entry, other, before| {
            // Every local key of a subscription starts with this.
            let [a, b] = [entry, other].map(|entry| format!("{}{}", entry.local_prefix, entry.prefix));
            let overlaps = entry.local_bucket == other.local_bucket && (a.starts_with(&b) || b.starts_with(&a));
            overlaps.then(|| {
                let remote = &entry.remote_bucket;
                let Some(bucket) = &entry.local_bucket else {
                    return format!("the catalog of \"{remote}\" is already followed by {before}, expected it once");
                };
                format!(
                    "two subscriptions into the bucket \"{bucket}\" ({before}) overlap, expected a separate \
                     local_bucket for each, or a local_prefix for each of which neither starts with the other"
                )
            })
        },
    );
    values(entries)
}

/// Backups may lie inside their own subscription's destination, which skips them, but must not overlap any other.
pub(super) fn backup_prefixes(notes: &Notes, entries: &Located<SubscribeBucket>) {
    let destinations: Vec<_> = entries.iter().filter_map(|(at, entry)| Some((at, entry.destination()?))).collect();
    for (at, entry) in entries {
        let Some((bucket, prefix)) = entry.backups() else { continue };
        let overlap = destinations.iter().find(|(other, (name, scope))| {
            *name == bucket && (scope.starts_with(&prefix) || (other.key != at.key && prefix.starts_with(scope)))
        });
        if let Some((other, _)) = overlap {
            let other = entry_of(other);
            let message =
                format!("\"{prefix}\" overlaps the destination of {other}, expected a folder that only backups use");
            notes.problem(&at.origin, &format!("{}.backup_prefix", entry_of(at).key), message);
        }
    }
}

/// To an exclusive subscription, one without the setting would be a foreign writer.
pub(super) fn exclusive_streams(notes: &Notes, entries: &Located<SubscribeSubject>) {
    let mut first = HashMap::new();
    for (at, entry) in entries {
        let stream = &entry.stream;
        let exclusive = entry.writes.exclusive;
        let (before, expected) = *first.entry(stream).or_insert((at, exclusive));
        if exclusive != expected {
            let message = format!(
                "is {exclusive}, but {expected} for another subscription into the stream \"{stream}\" ({}), \
                 expected the same value for all of them",
                entry_of(before)
            );
            notes.problem(&at.origin, &format!("{}.exclusive", entry_of(at).key), message);
        }
    }
}

/// Whichever subscription runs first creates the stream.
pub(super) fn created_streams(notes: &Notes, entries: &Located<SubscribeSubject>) {
    let mut first = HashMap::new();
    for (at, entry) in entries {
        let Some(create) = &entry.create else { continue };
        let (before, expected) = *first.entry(&entry.stream).or_insert((at, create));
        if create != expected {
            let message = format!(
                "differs from that of another subscription into the stream \"{}\" ({}), expected the same settings, or \
                 \"create\" on only one of them",
                entry.stream,
                entry_of(before)
            );
            notes.problem(&at.origin, &format!("{}.create", entry_of(at).key), message);
        }
    }
}

/// `keys` has the named nodes: an author is the same by name and by key.
pub(super) fn subscribed_subjects(
    notes: &Notes,
    entries: Located<SubscribeSubject>,
    keys: &HashMap<&str, PublicKey>,
) -> Vec<SubscribeSubject> {
    let group = |entry: &SubscribeSubject| match &entry.author {
        PeerRef::Name(name) if keys.contains_key(name.as_str()) => format!("{} {}", keys[name.as_str()], entry.stream),
        author => format!("{author} {}", entry.stream),
    };
    let clash = |entry: &SubscribeSubject, other: &SubscribeSubject, before: &At| {
        let ours = &entry.subject;
        let theirs = &other.subject;
        let stream = &entry.stream;
        match entry.conflict(other)? {
            Conflict::Identical => Some(format!(
                "\"{ours}\" is already subscribed from the same author into the same stream \"{stream}\" ({before}), \
                 expected it once"
            )),
            Conflict::Start => Some(format!(
                "\"{ours}\" overlaps with \"{theirs}\" from the same author into the same stream \"{stream}\" ({before}) \
                 and has another start, expected the same start for both, or \"all\" for one"
            )),
            // Found below, where entries are sorted by their local subjects.
            Conflict::LocalSubject => None,
        }
    };
    each_pair(notes, &entries, |entry| (group(entry), entry.subject.as_str()), clash);
    if entries.iter().any(|(_, entry)| !entry.subjects.is_identity()) {
        let local = entries.iter().map(|(at, entry)| (entry_of(at), (entry, entry.local_subject()))).collect();
        each_pair(
            notes,
            &local,
            |(entry, local)| (group(entry), local.as_str()),
            |(entry, local), (other, other_local), before| {
                (entry.conflict(other) == Some(Conflict::LocalSubject)).then(|| {
                    format!(
                        "its local_subject \"{local}\" overlaps with \"{other_local}\" from the same author in the same \
                         stream \"{}\" ({before}), expected disjoint local subjects or the same prefix mapping, or recovery could not tell their messages apart",
                        entry.stream
                    )
                })
            },
        );
    }
    values(entries)
}
