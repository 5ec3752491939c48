//! The notice of a publication whose `allow` admits nobody. That may be intended, so it does not degrade health.

use rhio_api::model::{Obstacle, Publication};
use rhio_core::settings::router::{PeerRef, Publish};
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::{Diagnostic, EntryStatus, ErrorCode, api};

use crate::contexts::Contexts;

pub(super) fn add_notices(contexts: &Contexts, configured: &Publish, described: &mut [Publication]) {
    let is_empty = |allow: &Option<Vec<PeerRef>>| allow.as_ref().is_some_and(Vec::is_empty);
    for entry in configured.nats_subjects.iter().filter(|entry| is_empty(&entry.allow)) {
        let running = contexts.messages.registry.publications_of(&entry.stream);
        if let Some(found) = running.iter().find(|it| it.filter == entry.subject && !it.status.is_collection()) {
            add_notice(&found.status, &found.access_list, described);
        }
    }
    for entry in configured.s3_buckets.iter().filter(|entry| is_empty(&entry.allow)) {
        let running = contexts.objects.registry.publications();
        if let Some(found) = running.iter().find(|it| it.bucket.name() == entry.bucket) {
            add_notice(&found.status, &found.access_list, described);
        }
    }
}

fn add_notice(status: &EntryStatus, access_list: &AccessList, described: &mut [Publication]) {
    if let Some(publication) = described.iter_mut().find(|it| it.id == status.id()) {
        let diagnostic = Diagnostic::new(ErrorCode::NotPublished, "no peer may read it, because its 'allow' is empty");
        let remedy = "to share it, add a peer's name to 'allow'".to_owned();
        publication.notices.push(Obstacle { remedy, ..api::obstacle("allow", &diagnostic, access_list.changed()) });
    }
}
