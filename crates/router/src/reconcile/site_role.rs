//! Tells the buckets with `mirror` which role the site's streams give it. No IO.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_core::patterns::{Expansion, Input};
use rhio_core::settings::patterns::{BUCKET_VARIABLE, NODE_VARIABLE};
use rhio_mirrors::roles::{Phase, Record};
use rhio_objects_proto::succession::{SiteRole, SiteStreams};

use crate::contexts::Contexts;

pub(super) fn publish(contexts: &Contexts, expansion: &Expansion) -> SiteRole {
    let roles = &contexts.mirrors.roles;
    let role = derive(expansion, roles.is_loaded().then(|| roles.all()).as_deref());
    contexts.objects.store.buckets().exclusive().set_role(role);
    contexts.objects.registry.set_role(role);
    role
}

/// A record changes with the command, and the list of streams only later, so the record takes precedence.
fn derive(expansion: &Expansion, records: Option<&[Arc<Record>]>) -> SiteRole {
    let reports: Vec<_> = expansion.reports.iter().filter(|report| report.is_mirror).collect();
    if reports.is_empty() {
        return SiteRole::Equal;
    }
    let Some(records) = records else { return SiteRole::Loading };
    if records.iter().any(|record| record.is_drill()) {
        return SiteRole::Drill;
    }
    if reports.iter().any(|report| report.missing.contains(&Input::Streams)) {
        return SiteRole::Unlisted;
    }
    let mut streams = SiteStreams::default();
    let mut unrecorded: BTreeSet<&String> = expansion.published_mirrors.keys().collect();
    for record in records {
        if unrecorded.remove(&record.stream) || expansion.mirrors.contains_key(&record.stream) {
            match record.phase {
                Phase::Standby | Phase::Refilling(_) => streams.has_mirrors = true,
                Phase::Demoted { .. } => streams.has_demoted = true,
                Phase::Promoting(_) | Phase::Promoted | Phase::Drill { .. } => streams.has_active = true,
            }
        }
    }
    streams.has_active |= unrecorded.iter().any(|stream| !expansion.demoted.contains(*stream));
    streams.has_demoted |= !expansion.demoted.is_empty();
    SiteRole::of(streams)
}

/// Patterns of the local buckets that subscriptions with `mirror` write to, or would.
pub(super) fn mirrored_buckets(expansion: &Expansion) -> BTreeSet<String> {
    let subscribe = &expansion.entries.subscribe;
    let entries = subscribe.s3_buckets.iter().filter(|entry| entry.pattern.is_none()).chain(&subscribe.bucket_patterns);
    let mirrored = entries.filter(|entry| entry.mirror).filter_map(|entry| {
        Some(entry.local_bucket.as_ref()?.replace(BUCKET_VARIABLE, &entry.remote_bucket).replace(NODE_VARIABLE, "*"))
    });
    mirrored.collect()
}
