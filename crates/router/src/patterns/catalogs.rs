//! Finds the stored catalogs of buckets that patterns no longer match, for `rhio check`. No IO.

use std::collections::{BTreeSet, HashSet};

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::patterns::{Record, SourceId, SourceKind};
use rhio_nats::state::contents::Contents;
use rhio_nats::state::subject::StateSubject;

#[derive(Debug, Default)]
pub struct StaleCatalogs {
    pub buckets: BTreeSet<String>,
    /// Checkpoints come first and descriptors last, so that an interrupted removal can be repeated.
    pub subjects: Vec<String>,
}

impl StaleCatalogs {
    /// `is_deleted` selects among this node's own buckets. `is_by_pattern` tells whether only patterns select a peer's
    /// bucket. Its record then shows whether the peer still publishes it.
    pub fn find(
        me: PublicKey,
        contents: &Contents,
        is_deleted: impl Fn(&str) -> bool,
        is_by_pattern: impl Fn(&str) -> bool,
    ) -> Self {
        let published: BTreeSet<_> = contents.matched.iter().filter(|record| !record.is_gone).map(Record::id).collect();
        let is_stale = |log: &&LogDescriptor| match log.bucket_name() {
            None => false,
            Some(name) if log.author == me => is_deleted(name),
            Some(name) => {
                let source = SourceId { kind: SourceKind::Bucket, author: log.author, name: name.to_owned() };
                is_by_pattern(name) && !published.contains(&source)
            }
        };
        let stale: Vec<_> = contents.logs.iter().filter(is_stale).collect();
        let ids: HashSet<_> = stale.iter().map(|log| log.id()).collect();
        let ranked = contents.subjects.iter().filter_map(|subject| {
            let (rank, log) = match subject {
                StateSubject::CatalogProgress { log, .. } | StateSubject::Server(log) => (0, log),
                StateSubject::Operations { log, .. } => (1, log),
                StateSubject::Descriptor { log, .. } => (2, log),
                _ => return None,
            };
            ids.contains(log).then(|| (rank, subject.of(me)))
        });
        Self {
            buckets: stale.iter().filter_map(|log| log.bucket_name()).map(str::to_owned).collect(),
            subjects: BTreeSet::from_iter(ranked).into_iter().map(|(_, subject)| subject).collect(),
        }
    }
}
