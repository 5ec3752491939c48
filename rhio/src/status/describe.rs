//! Converts the router's reports into the types of [`model`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use rhio_api::model::{self, EntryState, Kind};
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor;
use rhio_core::log::fork::{Contradiction, Fork};
use rhio_core::log::operation::Operation;
use rhio_core::peers::advertisement::Advertisement;
use rhio_net::discovered::Origin;
use rhio_router::{
    Count, Direction, LogEnd, ObjectFailure, ObjectInfo, PeerStatus, PublicationStatus, Reader, Rejection, Report,
    State, SubscriptionStatus, Transfer,
};
use rhio_router::{Diagnostic, ErrorCode};

use super::times::rfc3339;

/// This node's names for its peers.
pub struct Names(BTreeMap<PublicKey, String>);

impl Names {
    /// The names of these peers.
    pub fn new(peers: &[PeerStatus]) -> Self {
        Self(peers.iter().filter_map(|peer| Some((peer.link.peer, peer.name.clone()?))).collect())
    }

    fn of(&self, key: Option<PublicKey>) -> Option<String> {
        self.0.get(&key?).cloned()
    }
}

fn learnt((address, origin): (SocketAddr, Origin)) -> model::LearntAddress {
    let origin = match origin {
        Origin::PeerRecord | Origin::Introduction => model::Origin::Told,
        Origin::Mdns => model::Origin::Nearby,
    };
    model::LearntAddress { address: address.to_string(), origin }
}

/// What a node says to hold of a log.
fn held((claim, name): (Advertisement, Option<String>)) -> model::HeldLog {
    model::HeldLog {
        author: claim.author.to_string(),
        log: claim.log.to_string(),
        name,
        operation: claim.head.seq.0,
        messages: claim.total.items,
        bytes: claim.total.bytes,
    }
}

/// A peer.
pub fn peer(PeerStatus { name, is_joined, link: report, logs, .. }: PeerStatus) -> model::Peer {
    let (live, record) = (report.live, report.record);
    let last_error = record.last_error.filter(|_| live.is_none());
    let cause = match &last_error {
        Some(why) => why.into(),
        None if report.addresses.is_empty() && report.discovered.is_empty() => ErrorCode::NoAddress,
        None => ErrorCode::NotConnected,
    };
    let code = live.is_none().then(|| cause.code().to_owned());
    let capabilities = live.as_ref().and_then(|live| live.capabilities.as_ref());
    model::Peer {
        public_key: report.peer.to_string(),
        name,
        joined: is_joined,
        configured: report.known,
        addresses: report.addresses,
        learnt_addresses: report.discovered.into_iter().map(learnt).collect(),
        holds: logs.into_iter().map(held).collect(),
        connected: live.is_some(),
        wanted: report.wanted,
        direction: live.as_ref().map(|live| if live.dialled { model::Side::Out } else { model::Side::In }),
        connected_since: live.as_ref().map(|live| rfc3339(live.since)),
        protocol_version: live.as_ref().map(|live| live.version.number()),
        capabilities: capabilities.map(|capabilities| capabilities.names().map(str::to_owned).collect()),
        path: live.as_ref().map(|live| if live.is_relayed { model::Way::Relayed } else { model::Way::Direct }),
        loss: live.as_ref().and_then(|live| live.loss),
        path_bytes_per_second: live.as_ref().and_then(|live| live.rate),
        round_trip_seconds: live.as_ref().and_then(|live| live.round_trip).map(|rtt| rtt.as_secs_f64()),
        last_error: last_error.map(|why| why.to_string()),
        code,
        remote_address: live.and_then(|live| live.remote),
        received_bytes: record.received,
        sent_bytes: record.sent,
        saved_bytes: model::SavedBytes {
            compression: record.saved.compression,
            delta: record.saved.delta,
            compact: record.saved.compact,
        },
        connects: record.connects,
    }
}

fn refused_by_reason(report: &Report) -> BTreeMap<String, u64> {
    let counts = Rejection::ALL.iter().zip(report.refused).filter(|(_, count)| *count > 0);
    counts.map(|((_, reason), count)| ((*reason).to_owned(), count)).collect()
}

fn totals(count: Count) -> model::Totals {
    model::Totals { messages: count.messages, bytes: count.bytes }
}

fn state(report: &Report) -> (EntryState, Option<&Diagnostic>) {
    match &report.state {
        State::Starting => (EntryState::Starting, None),
        State::Active => (EntryState::Active, None),
        State::Paused => (EntryState::Paused, None),
        State::Waiting(trouble) => (EntryState::Waiting, Some(trouble)),
    }
}

fn troubles(report: &Report) -> BTreeMap<String, u64> {
    report.troubles.iter().map(|(cause, count)| (cause.code().to_owned(), count)).collect()
}

/// What does not come, behind a name.
pub fn obstacles(failures: Vec<ObjectFailure>) -> Vec<model::Obstacle> {
    let obstacle = |one: ObjectFailure| model::Obstacle {
        name: one.name,
        problem: one.diagnostic.to_string(),
        code: one.diagnostic.code().to_owned(),
        remedy: one.diagnostic.remedy().to_owned(),
        since: rfc3339(one.since),
    };
    failures.into_iter().map(obstacle).collect()
}

fn readers(readers: Vec<Reader>, names: &Names) -> Vec<model::Reader> {
    let reader = |reader: Reader| model::Reader {
        public_key: reader.peer.to_string(),
        name: names.of(Some(reader.peer)),
        since: rfc3339(reader.since),
        applied_operation: reader.applied.map(|seq| seq.0),
    };
    readers.into_iter().map(reader).collect()
}

/// What a publication has not sealed: with nothing left, its age is known too.
fn unsealed(pending: Option<u64>, kind: Kind) -> model::Lag {
    let nothing = pending == Some(0);
    model::Lag {
        messages: pending.filter(|_| kind == Kind::Subject),
        objects: pending.filter(|_| kind == Kind::Bucket),
        bytes: nothing.then_some(0),
        seconds: nothing.then_some(0.0),
    }
}

/// A time in milliseconds since the Unix epoch; 0 for never.
fn time_of(millis: u64) -> Option<String> {
    let at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis))?;
    (millis > 0).then(|| rfc3339(at))
}

fn kind(kind: rhio_router::Kind) -> Kind {
    match kind {
        rhio_router::Kind::Messages => Kind::Subject,
        rhio_router::Kind::Objects => Kind::Bucket,
    }
}

fn position(end: LogEnd) -> model::LogPosition {
    model::LogPosition {
        log: end.log.to_string(),
        operation: end.head.map(|head| head.seq.0),
        messages: end.total.messages,
        bytes: end.total.bytes,
        source_sequence: end.source,
    }
}

/// A publication.
pub fn publication(entry: PublicationStatus, names: &Names) -> model::Publication {
    let (kind, report) = (kind(entry.kind), &entry.report);
    let (state, trouble) = state(report);
    let (last, losses) = (report.last_error.as_ref(), losses(report));
    let lag = unsealed(entry.pending, kind);
    model::Publication {
        id: entry.id,
        label: entry.label,
        kind,
        name: entry.source,
        stream: (kind == Kind::Subject).then(|| entry.local.clone()),
        bucket: (kind == Kind::Bucket).then_some(entry.local),
        prefix: Some(entry.filter.prefix).filter(|prefix| !prefix.is_empty()),
        exclude: entry.filter.exclude.patterns().to_vec(),
        state,
        blocker: model::Blocker {
            waits_for: trouble.map(ToString::to_string),
            code: trouble.map(|trouble| trouble.code().to_owned()),
            remedy: trouble.map(|trouble| trouble.remedy().to_owned()),
        },
        position: entry.end.map(position),
        lag: model::Lag { objects: lag.objects.map(|objects| objects + entry.unreadable), ..lag },
        sealed: totals(report.done),
        sealed_operations: report.operations,
        sent: totals(report.sent),
        unreplicable: losses.not_replicable,
        gone: losses.gone(),
        losses,
        notices: obstacles(entry.notices),
        readers: readers(entry.readers, names),
        forwardable_until: time_of(entry.forwardable_until),
        last_progress: report.last_progress.map(rfc3339),
        errors: model::EntryErrors {
            last_error: last.map(|last| last.diagnostic.to_string()),
            last_error_code: last.map(|last| last.diagnostic.code().to_owned()),
            last_error_remedy: last.map(|last| last.diagnostic.remedy().to_owned()),
            last_error_at: last.map(|last| rfc3339(last.at)),
            troubles: troubles(report),
            obstacle_count: entry.failure_count as u64,
            obstacles: obstacles(entry.failures),
        },
    }
}

fn losses(report: &Report) -> model::Losses {
    let (lost, unclear) = (report.lost, report.unclear);
    let known = |count: u64, unclear: u64| (unclear == 0).then_some(count);
    model::Losses {
        gone_before_signing: known(lost.unsealed, unclear.unsealed),
        gone_before_fetching: known(lost.unfetched, unclear.unfetched),
        not_replicable: known(lost.unreplicable, unclear.unreplicable),
        at_least: lost.items(),
        at_most: lost.plus(unclear).items(),
    }
}

/// A subscription.
pub fn subscription(entry: SubscriptionStatus, names: &Names) -> model::Subscription {
    let (kind, report) = (kind(entry.kind), &entry.report);
    let (state, trouble) = state(report);
    let (last, losses) = (report.last_error.as_ref(), losses(report));
    let lag = model::Lag {
        messages: report.lag.messages.filter(|_| kind == Kind::Subject),
        objects: report.lag.messages.filter(|_| kind == Kind::Bucket),
        bytes: report.lag.bytes,
        seconds: report.lag_age.map(|age| age.as_secs_f64()),
    };
    model::Subscription {
        id: entry.id,
        label: entry.label,
        kind,
        name: entry.source,
        stream: (kind == Kind::Subject).then(|| entry.local.clone()),
        bucket: (kind == Kind::Bucket && !entry.local.is_empty()).then_some(entry.local),
        fetch: entry.fetch.map(|fetch| fetch.name().to_owned()),
        pins: entry.pins,
        local_subject: None,
        prefix: Some(entry.prefix).filter(|prefix| !prefix.is_empty()),
        local_prefix: Some(entry.local_prefix).filter(|prefix| !prefix.is_empty()),
        author: entry.author.map(|key| key.to_string()).unwrap_or_default(),
        author_name: entry.author_name.or_else(|| names.of(entry.author)),
        provider_name: names.of(entry.provider),
        via_replica: entry.reaches_author,
        consumers: entry.consumers,
        standby_ready: entry.standby_ready,
        percent_complete: None,
        seconds_remaining: None,
        provider: entry.provider.map(|peer| peer.to_string()),
        readers: readers(entry.readers, names),
        forwardable_until: time_of(entry.forwardable_until),
        state,
        blocker: model::Blocker {
            waits_for: trouble.map(ToString::to_string),
            code: trouble.map(|trouble| trouble.code().to_owned()),
            remedy: trouble.map(|trouble| trouble.remedy().to_owned()),
        },
        position: report.end.map(position),
        lag,
        verified: totals(report.verified),
        applied: totals(report.done),
        unreplicable: losses.not_replicable,
        gone: losses.gone(),
        losses,
        refused: report.refused.iter().sum(),
        refused_by_reason: refused_by_reason(report),
        restarts: report.restarts,
        paused: state == EntryState::Paused,
        held_deletes: entry.holds_deletes,
        notices: obstacles(entry.notices),
        write_strategy: entry.write_strategy.clone(),
        handover: entry.handover.clone().map(handover),
        held_back: entry
            .held_back
            .as_ref()
            .map(|held| model::HeldBack { undecided: held.undecided, invalid: held.invalid }),
        last_progress: report.last_progress.map(rfc3339),
        errors: model::EntryErrors {
            last_error: last.map(|last| last.diagnostic.to_string()),
            last_error_code: last.map(|last| last.diagnostic.code().to_owned()),
            last_error_remedy: last.map(|last| last.diagnostic.remedy().to_owned()),
            last_error_at: last.map(|last| rfc3339(last.at)),
            troubles: troubles(report),
            obstacle_count: entry.failure_count as u64,
            obstacles: obstacles(entry.failures),
        },
    }
}

fn handover(status: rhio_router::HandoverStatus) -> model::Handover {
    let reason = |(why, count): (rhio_router::Diagnostic, u64)| model::HandoverReason {
        count,
        problem: why.to_string(),
        code: why.code().to_owned(),
        remedy: why.remedy().to_owned(),
    };
    model::Handover { pending: status.pending, reasons: status.reasons.into_iter().map(reason).collect() }
}

/// An object.
pub fn blob(object: ObjectInfo) -> model::Blob {
    model::Blob {
        hash: object.hash.map(|hash| hash.to_string()),
        size: object.size,
        bucket: object.bucket,
        key: object.key.to_string(),
        origin: object.author.to_string(),
        here: object.is_stored,
        problem: object.failure.as_ref().map(ToString::to_string).or(object.unreadable),
        code: object.failure.map(|failure| failure.code().to_owned()),
    }
}

/// Content on its way.
pub fn transfer(transfer: &Transfer, names: &Names) -> model::Transfer {
    let left = transfer.size.saturating_sub(transfer.done);
    model::Transfer {
        direction: match transfer.direction {
            Direction::Import => model::Direction::Import,
            Direction::Send => model::Direction::Send,
            Direction::Receive => model::Direction::Receive,
        },
        bucket: transfer.bucket.clone(),
        key: transfer.key.to_string(),
        size: transfer.size,
        done: transfer.done,
        bytes_per_second: transfer.rate,
        seconds_left: (transfer.rate > 0.0).then(|| left as f64 / transfer.rate),
        peer: transfer.peer.map(|peer| peer.to_string()),
        peer_name: names.of(transfer.peer),
        begun: rfc3339(transfer.begun),
    }
}

/// Two operations that contradict each other.
pub fn fork(fork: &Fork) -> model::Fork {
    let evidence = |operation: &Operation| model::SignedOperation {
        operation: operation.seq().0,
        hash: operation.hash().to_string(),
        signed: rfc3339(SystemTime::UNIX_EPOCH + Duration::from_micros(operation.signed_at())),
        raw: hex::encode(operation.raw()),
    };
    model::Fork {
        author: fork.first().author().to_string(),
        log: fork.first().log().to_string(),
        contradiction: match fork.contradiction() {
            Contradiction::SameNumber => model::Contradiction::SameNumber,
            Contradiction::BrokenChain => model::Contradiction::BrokenChain,
        },
        operations: vec![evidence(fork.first()), evidence(fork.second())],
    }
}

/// A signed operation.
pub fn operation(operation: &Operation) -> model::Operation {
    let (describes, count) = match operation.kind() {
        descriptor::Kind::Messages => (model::OperationKind::Messages, operation.records().len()),
        descriptor::Kind::Bucket => (model::OperationKind::Catalog, operation.entries().len()),
    };
    let sequences = (!operation.records().is_empty()).then(|| (operation.first().seq.0, operation.through().seq.0));
    model::Operation {
        hash: operation.hash().to_string(),
        log: operation.log().to_string(),
        author: operation.author().to_string(),
        operation: operation.seq().0,
        backlink: operation.backlink().map(|hash| hash.to_string()),
        signed: rfc3339(SystemTime::UNIX_EPOCH + Duration::from_micros(operation.signed_at())),
        describes,
        count: count as u64,
        first_sequence: sequences.map(|(first, _)| first),
        last_sequence: sequences.map(|(_, last)| last),
        bytes: operation.raw().len() as u64,
    }
}
