//! Builds the API's status of mirrors and their publications.

use rhio_api::model::{self, EntryState, Kind, Lag};
use rhio_core::subject::Filter;
use rhio_mirrors::{Mirror, Publication, moves};
use rhio_replication::status::api;

use super::{Builder, Detail, subscriptions};

pub(super) fn add_publication(builder: &mut Builder, publication: &Publication) {
    let described = model::Publication {
        stream: Some(publication.stream.clone()),
        mirror: true,
        // Messages are signed as they are sent, so none waits for that.
        lag: Lag { messages: Some(0), objects: None, bytes: Some(0), seconds: Some(0.0) },
        readers: builder.readers(&publication.access_list),
        ..api::publication(&publication.status, Kind::Subject, Filter::all().to_string())
    };
    builder.status.publications.push(described);
}

pub(super) fn add_mirror(builder: &mut Builder, mirror: &Mirror) {
    let status = &mirror.status;
    builder.degrade(status, [status.conditions(), mirror.conditions()].concat());
    let kept = mirror.kept_notices();
    let is_standby = builder.detail == Detail::Full && !mirror.is_idle();
    let inbox_prefix = builder.contexts.mirrors.client.inbox_prefix();
    let mut described = model::Subscription {
        standby_ready: is_standby.then(|| moves::unready(mirror, inbox_prefix).is_none()),
        stream: Some(mirror.stream.clone()),
        mirror: true,
        consumers: if builder.detail == Detail::Full { mirror.followed_consumers() } else { Vec::new() },
        source_config: (builder.detail == Detail::Full).then(|| mirror.source_config()).flatten().map(Into::into),
        held_deletes: mirror.held().is_some(),
        notices: kept.iter().map(|(notice, since)| api::obstacle("mirror", notice, *since)).collect(),
        ..api::subscription(status, &status.report(), Kind::Subject, Filter::all().to_string())
    };
    let provider = (described.state == EntryState::Active).then_some(mirror.author);
    subscriptions::set_peers(builder, &mut described, mirror.author, provider);
    builder.status.subscriptions.push(described);
}
