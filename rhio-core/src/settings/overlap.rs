//! Which of one author's overlapping subscriptions into one stream writes a message.
//!
//! Of two that overlap, one is the *primary* and writes what both match. The other leaves those subjects out, and does not
//! pass an operation before its primaries have committed it. So each checkpoint covers its whole filter.

use std::fmt;

use crate::id::SourceSeq;
use crate::log::record::Position;
use crate::settings::start::Start;
use crate::subject::Filter;
use crate::subject::map::SubjectMap;
use crate::wire::Watermark;

/// A subscription, as far as overlaps are concerned.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The author's subjects.
    pub filter: &'a Filter,
    /// Their mapping to local subjects.
    pub subjects: &'a SubjectMap,
    pub start: Start,
}

/// Why two subscriptions of one author cannot write to one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// They have the same filter, which identifies them.
    Identical,
    /// It is not known in advance which starts earlier, and so which has to be the primary.
    Start,
    /// Different mappings lead to the same local subjects, so recovery could not distinguish their messages.
    LocalSubject,
}

impl Entry<'_> {
    /// What keeps it from running beside `other`.
    pub fn conflict(&self, other: &Self) -> Option<Conflict> {
        if self.filter == other.filter {
            Some(Conflict::Identical)
        } else if self.subjects != other.subjects {
            let ours = self.subjects.filter_to_local(self.filter)?;
            let theirs = other.subjects.filter_to_local(other.filter)?;
            ours.overlaps(&theirs).then_some(Conflict::LocalSubject)
        } else {
            let is_ordered = self.start == other.start || [self.start, other.start].contains(&Start::All);
            (!is_ordered && self.filter.overlaps(other.filter)).then_some(Conflict::Start)
        }
    }

    /// Primaries sort first: the earlier start, then the wider filter. The order of the configuration does not matter.
    fn rank(&self) -> (bool, Vec<(bool, bool, &str)>) {
        let tokens = self.filter.as_str().split('.').map(|token| (token != ">", token != "*", token));
        (self.start != Start::All, tokens.collect())
    }
}

/// The subjects that a subscription writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionScope {
    /// What it subscribes to.
    pub filter: Filter,
    /// The filters of the subscriptions that write a part of that in its place.
    pub primaries: Vec<Filter>,
}

/// The scope of each entry. They are one author's subscriptions into one stream, without conflicts.
pub fn scopes(entries: &[Entry<'_>]) -> Vec<SubscriptionScope> {
    let mut ranked: Vec<_> = entries.iter().enumerate().collect();
    ranked.sort_by_cached_key(|(_, entry)| entry.rank());
    let mut writers = Vec::<&Entry<'_>>::new();
    let mut scopes = Vec::new();
    for (index, entry) in ranked {
        let overlaps = |other: &&&Entry<'_>| other.filter.overlaps(entry.filter) && other.subjects == entry.subjects;
        let mut primaries: Vec<Filter> = writers.iter().filter(overlaps).map(|other| other.filter.clone()).collect();
        match primaries.iter().position(|primary| primary.covers(entry.filter)) {
            Some(covering) => primaries = vec![primaries.swap_remove(covering)],
            None => writers.push(entry),
        }
        scopes.push((index, SubscriptionScope { filter: entry.filter.clone(), primaries }));
    }
    scopes.sort_unstable_by_key(|(index, _)| *index);
    scopes.into_iter().map(|(_, scope)| scope).collect()
}

impl SubscriptionScope {
    /// Reads what [`Display`](fmt::Display) has written.
    pub fn parse(text: &str) -> Option<Self> {
        let mut filters = text.split(' ').map(|filter| Filter::parse(filter).ok());
        Some(Self { filter: filters.next()??, primaries: filters.collect::<Option<_>>()? })
    }

    /// Whether it writes nothing.
    pub fn is_covered(&self) -> bool {
        self.primaries.iter().any(|primary| primary.covers(&self.filter))
    }

    /// Whether both write some subject. Such two never run together: one has replaced the other.
    pub fn shares_subjects(&self, other: &Self) -> bool {
        let Some(both) = self.filter.intersection(&other.filter) else { return false };
        !self.primaries.iter().chain(&other.primaries).any(|primary| primary.covers(&both))
    }

    /// Watermarks that leave out everything that the primaries write.
    pub fn watermarks(&self) -> impl Iterator<Item = Watermark> {
        let through = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
        self.primaries.iter().filter_map(move |of| Some(Watermark { filter: of.intersection(&self.filter)?, through }))
    }

    /// The primaries that write some of its messages from a log with this filter.
    pub fn primaries_in<'a>(&'a self, log: &'a Filter) -> impl Iterator<Item = &'a Filter> {
        self.primaries.iter().filter(|of| of.intersection(&self.filter).is_some_and(|both| both.overlaps(log)))
    }
}

/// The filter and then the primaries, separated by spaces. Checkpoints are named after it.
impl fmt::Display for SubscriptionScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.filter)?;
        self.primaries.iter().try_for_each(|primary| write!(f, " {primary}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(entries: &[(&str, Start)]) -> Vec<SubscriptionScope> {
        let filters: Vec<_> = entries.iter().map(|(filter, _)| Filter::parse(filter).unwrap()).collect();
        let subjects = &SubjectMap::default();
        let entries = filters.iter().zip(entries).map(|(filter, &(_, start))| Entry { filter, subjects, start });
        scopes(&entries.collect::<Vec<_>>())
    }

    #[test]
    fn the_earlier_start_and_then_the_wider_filter_is_the_primary() {
        let texts =
            |entries: &[(&str, Start)]| of(entries).iter().map(SubscriptionScope::to_string).collect::<Vec<_>>();
        assert_eq!(texts(&[("a.b", Start::All), ("a.*", Start::All), ("c", Start::All)]), ["a.b a.*", "a.*", "c"]);
        assert_eq!(texts(&[("a.b", Start::All), ("a.*", Start::New)]), ["a.b", "a.* a.b"]);
        assert_eq!(texts(&[("a.*", Start::New), ("*.b", Start::New)]), ["a.* *.b", "*.b"]);
    }

    #[test]
    fn every_subject_has_exactly_one_writer() {
        let filters = [">", "a.>", "*.*", "a.*", "*.b", "a.b", "b.*", "*.a.>"];
        for code in 0..3_usize.pow(8) {
            let start = |index: u32| [None, Some(Start::All), Some(Start::New)][code / 3_usize.pow(index) % 3];
            let entries: Vec<_> = filters.iter().zip(0..).filter_map(|(text, at)| Some((*text, start(at)?))).collect();
            let scopes = of(&entries);
            for subject in ["a", "a.a", "a.b", "b.a", "b.b", "a.a.a", "b.a.b"] {
                let wanted: Vec<_> = scopes.iter().filter(|scope| scope.filter.matches(subject)).collect();
                let writers = wanted
                    .iter()
                    .filter(|scope| !scope.watermarks().any(|watermark| watermark.filter.matches(subject)));
                assert_eq!(writers.count(), wanted.len().min(1), "{subject} in {entries:?}");
            }
            for (index, scope) in scopes.iter().enumerate() {
                assert!(!scopes[..index].iter().any(|other| other.shares_subjects(scope)), "{entries:?}");
                assert_eq!(SubscriptionScope::parse(&scope.to_string()).as_ref(), Some(scope));
            }
        }
    }
}
