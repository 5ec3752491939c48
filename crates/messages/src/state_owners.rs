//! Finds the local streams that each subject of the state stream serves, so that `rhio check` can list what deleted
//! streams have left. A subject whose streams are unknown is never listed.

use std::collections::{BTreeSet, HashMap};

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::peers::grant::Offer;
use rhio_nats::state::contents::Contents;
use rhio_nats::state::subject::StateSubject;
use rhio_replication::status::EntryStatus;

use super::{records, subscription};

pub struct StateOwners {
    me: PublicKey,
    /// Each stored subject with its streams. `None` is a destination whose name is not stored.
    owners: HashMap<StateSubject, BTreeSet<Option<String>>>,
}

impl StateOwners {
    pub fn new(me: PublicKey, contents: &Contents) -> Self {
        let owners = contents.subjects.iter().map(|subject| (subject.clone(), BTreeSet::new())).collect();
        let mut all = Self { me, owners };
        let logs: HashMap<_, _> = contents.logs.iter().map(|log| (log.id(), log)).collect();
        let mut destinations = HashMap::new();
        for subject in &contents.subjects {
            if let StateSubject::Filter { stream, created, subscription } = subject {
                destinations.insert(subscription, (stream, *created));
                all.add(
                    Some(stream),
                    [subject.clone(), records::intents(stream, *created), records::consumers(stream)],
                );
            }
        }
        for log in contents.logs.iter().filter(|log| log.author == me) {
            all.add_own(log);
        }
        for subject in &contents.subjects {
            match subject {
                StateSubject::Operations { log, subscription: Some(id), .. } if let Some(log) = logs.get(log) => {
                    all.add_copy(log, id, destinations.get(id).copied());
                }
                StateSubject::Sent { log, .. } => {
                    all.add(logs.get(log).and_then(|log| log.source()).map(|source| &source.stream), [subject.clone()]);
                }
                _ => {}
            }
        }
        all
    }

    /// The streams that have state.
    pub fn streams(&self) -> BTreeSet<String> {
        self.owners.values().flatten().flatten().cloned().collect()
    }

    /// The subjects that serve only these streams. Those that lead to the others come last, so that an interrupted
    /// removal can be repeated.
    pub fn subjects_of(&self, streams: &BTreeSet<String>) -> Vec<String> {
        let is_listed = |owner: &Option<String>| owner.as_ref().is_some_and(|name| streams.contains(name));
        let rank = |subject: &StateSubject| match subject {
            StateSubject::Operations { .. } => 1,
            StateSubject::Descriptor { .. } | StateSubject::Filter { .. } => 2,
            _ => 0,
        };
        let owned = self.owners.iter().filter(|(_, owners)| !owners.is_empty() && owners.iter().all(is_listed));
        let ranked: BTreeSet<_> = owned.map(|(subject, _)| (rank(subject), subject.of(self.me))).collect();
        ranked.into_iter().map(|(_, subject)| subject).collect()
    }

    fn add(&mut self, stream: Option<&String>, subjects: impl IntoIterator<Item = StateSubject>) {
        for subject in subjects {
            if let Some(owners) = self.owners.get_mut(&subject) {
                owners.insert(stream.cloned());
            }
        }
    }

    /// Adds a log's commits, and what all its copies share.
    fn add_log(&mut self, stream: Option<&String>, descriptor: &LogDescriptor, subscription: Option<String>) {
        let Some(source) = descriptor.source() else { return };
        let author = descriptor.author;
        let log = descriptor.id();
        let offer = Offer::Messages { stream: source.stream.clone(), filter: source.filter.clone() }.name();
        let commits = StateSubject::Operations { author, log, subscription };
        self.add(stream, [records::coverage(&commits.of(self.me)), commits]);
        self.add(stream, [StateSubject::Descriptor { author, log }, StateSubject::Grant { author, offer }]);
        self.add(stream, [StateSubject::Server(log), StateSubject::LossCheckpoint(log), StateSubject::Retired(log)]);
    }

    fn add_own(&mut self, log: &LogDescriptor) {
        let Some(source) = log.source() else { return };
        let stream = &source.stream;
        self.add_log(Some(stream), log, None);
        self.add(
            Some(stream),
            [records::returned, records::drained].map(|of| of(stream, source.created, &source.filter)),
        );
        self.add(Some(stream), [records::consumers(stream)]);
    }

    fn add_copy(&mut self, log: &LogDescriptor, id: &str, destination: Option<(&String, u64)>) {
        self.add_log(destination.map(|(stream, _)| stream), log, Some(id.to_owned()));
        let Some(((stream, created), filter)) = destination.zip(log.filter()) else { return };
        self.add(Some(stream), [records::peaks(log.id(), id), records::rejected(log, id), records::early(log, id)]);
        self.add(Some(stream), [records::original(stream, created, log.author), records::history(log.author, id)]);
        // These are found if the subscription had the publication's filter, as that of a whole stream has.
        let key = EntryStatus::state_key_of(&subscription::id(filter, stream, log.author));
        self.add(
            Some(stream),
            [StateSubject::Control, StateSubject::Start, StateSubject::Snapshot].map(|of| of(key.clone())),
        );
    }
}
