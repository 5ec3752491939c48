//! Builds the API's status of peers: their connections, their addresses, and the logs that they advertise.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rhio_api::model;
use rhio_api::times::rfc3339;
use rhio_core::id::PublicKey;
use rhio_core::peers::advertisement::Advertisement;
use rhio_net::links::discovered::Origin;
use rhio_net::links::report::PeerReport;
use rhio_net::protocol::PROTOCOL_VERSION;
use rhio_replication::clock_skew;
use rhio_replication::context::Context;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

/// The known and the connected peers. `joined` has those that the configuration does not list.
pub fn list(cx: &Context, joined: &BTreeSet<PublicKey>) -> Vec<model::Peer> {
    let advertisements =
        cx.gossip.advertiser().map(|advertiser| advertiser.subscribe().borrow().clone()).unwrap_or_default();
    let describe = |report: PeerReport| {
        let advertised = advertisements.all().filter(|(by, _)| *by == report.peer);
        let holds = advertised.map(|(_, advertisement)| advertised_log(cx, advertisement)).collect();
        peer(cx, report, joined, holds)
    };
    cx.links.report().into_iter().map(describe).collect()
}

/// The problems with relays and with peers' clocks. An unknown node must not degrade health.
pub fn conditions(cx: &Context, peers: &[model::Peer]) -> Vec<(String, Diagnostic)> {
    let relays = cx.links.relay_failures().into_iter();
    let relays =
        relays.map(|failure| ("network".to_owned(), Diagnostic::new(failure.kind.into(), failure.to_string())));
    let skewed =
        |peer: &model::Peer| Some((format!("node {}", peer.title()), clock_skew::diagnose(peer.clock_skew_seconds?)?));
    relays.chain(peers.iter().filter(|peer| peer.configured).filter_map(skewed)).collect()
}

fn peer(cx: &Context, report: PeerReport, joined: &BTreeSet<PublicKey>, holds: Vec<model::HeldLog>) -> model::Peer {
    let live = report.live;
    let record = report.totals;
    let last_error = record.last_error.filter(|_| live.is_none());
    let error_code = match &last_error {
        Some(error) => error.into(),
        None if report.addresses.is_empty() && report.discovered.is_empty() => ErrorCode::NoAddress,
        None => ErrorCode::NotConnected,
    };
    let code = live.is_none().then(|| {
        let was_reached = matches!(error_code, ErrorCode::PeerRefusesConnection | ErrorCode::PeerTooOld);
        let relay_fault = cx.relay_fault().filter(|_| !was_reached);
        relay_fault.map_or(error_code, |failure| failure.kind.into()).code().to_owned()
    });
    let capabilities = live.as_ref().and_then(|live| live.capabilities.as_ref());
    model::Peer {
        public_key: report.peer.to_string(),
        name: cx.links.name(&report.peer),
        joined: joined.contains(&report.peer),
        configured: report.known,
        addresses: report.addresses,
        learnt_addresses: report.discovered.into_iter().map(|(address, origin)| discovered(address, origin)).collect(),
        holds,
        connected: live.is_some(),
        wanted: report.is_author,
        dialling: report.is_dialled && live.is_none(),
        direction: live.as_ref().map(|live| if live.dialled { model::Side::Out } else { model::Side::In }),
        connected_since: live.as_ref().map(|live| rfc3339(live.since)),
        protocol_version: live.as_ref().map(|_| PROTOCOL_VERSION),
        capabilities: capabilities.map(|capabilities| capabilities.names().map(str::to_owned).collect()),
        path: live.as_ref().map(|live| if live.is_relayed { model::Way::Relayed } else { model::Way::Direct }),
        loss: live.as_ref().and_then(|live| live.loss),
        path_bytes_per_second: live.as_ref().and_then(|live| live.rate),
        round_trip_seconds: live.as_ref().and_then(|live| live.round_trip).map(|rtt| rtt.as_secs_f64()),
        clock_skew_seconds: live.as_ref().and_then(|_| clock_skew::of(cx, &report.peer)),
        metered: live.as_ref().map(|live| live.is_metered),
        last_error: last_error.map(|error| error.to_string()),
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

fn discovered(address: SocketAddr, origin: Origin) -> model::LearntAddress {
    let origin = match origin {
        Origin::PeerRecord | Origin::Introduction => model::Origin::Told,
        Origin::Mdns => model::Origin::Nearby,
    };
    model::LearntAddress { address: address.to_string(), origin }
}

fn advertised_log(cx: &Context, advertisement: &Advertisement) -> model::HeldLog {
    model::HeldLog {
        author: advertisement.author.to_string(),
        log: advertisement.log.to_string(),
        name: cx.grants.name_of(&advertisement.author, advertisement.log),
        operation: advertisement.head.seq.0,
        messages: advertisement.total.items,
        bytes: advertisement.total.bytes,
    }
}
