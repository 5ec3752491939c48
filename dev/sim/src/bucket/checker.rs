//! What must hold of buckets when everything has come to rest.

use std::collections::BTreeSet;

use rhio_core::object::ObjectKey;

use crate::base::{NodeId, name};
use crate::excuse::{Excuse, Findings};
use crate::invariant::Invariant;
use crate::model::bucket::Object;
use crate::world::World;

/// Adds the violated invariants, and the excuses that were needed.
pub fn check_objects(world: &World, findings: &mut Findings) {
    findings.problems.extend_from_slice(&world.objects.failures);
    findings.excuses += &world.objects.excuses;
    for (reader, author) in world.config.catalog_readers() {
        check(world, reader, author, findings);
    }
}

fn check(world: &World, reader: NodeId, author: NodeId, findings: &mut Findings) {
    let Findings { problems, excuses } = findings;
    let (from, to) = (&world.sites[author].bucket, &world.sites[reader].bucket);
    let provider = world.config.catalog_provider(reader, author);
    let (at, key_of_author) = (name(reader), world.public_key(author));
    let follow = world.config.buckets.as_ref().is_some_and(|buckets| buckets.follow);
    let keys: BTreeSet<&ObjectKey> = from.iter().chain(to.iter()).map(|(key, _)| key).collect();
    for key in keys {
        if from.get(key).is_some_and(|object| object.frozen) {
            // It cannot be fetched, and existing replicas stay. A delete is checked when it happens.
            continue;
        }
        let wanted = from.get(key).filter(|object| object.origin.is_none()).map(|object| object.version);
        let brought = |object: &Object| Some(object.version) == wanted && object.is_of(key_of_author);
        if provider != author && wanted.is_some() && !world.sites[provider].bucket.get(key).is_some_and(brought) {
            // What the one that it depends on does not have it can't get.
            continue;
        }
        match to.get(key).map(|object| (object.version, object.origin.map(|(_, author)| author))) {
            // An application's object, or one from another author.
            Some((_, origin)) if origin != Some(key_of_author) => {}
            Some((version, _)) => match wanted {
                Some(wanted) if wanted == version => {}
                Some(wanted) => problems.push(
                    Invariant::Delivered.violated(format!("{at} holds {key} as {version:?} instead of {wanted:?}")),
                ),
                None if !follow => {}
                None if world.objects.has_lost_entries(reader, key) => excuses.add(Excuse::DeleteMissedAfterStateLoss),
                None => problems.push(
                    Invariant::DeletesFollowed.violated(format!("{at} holds {key}, which its author has deleted")),
                ),
            },
            None => {
                if let Some(wanted) = wanted
                    && !world.objects.is_taken(reader, key, wanted)
                {
                    problems.push(Invariant::Delivered.violated(format!("{at} lacks {key}: {wanted:?}")));
                }
            }
        }
    }
}
