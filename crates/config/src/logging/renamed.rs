//! Keeps log filters working that name a module of an earlier release.

/// The old and the current path of each moved module that logs.
const RENAMED: &[(&str, &str)] = &[
    ("rhio::control", "rhio::server"),
    ("rhio::control::collections", "rhio::server::nats::collections"),
    ("rhio::control::collections::nats", "rhio::server::nats::collections"),
    ("rhio::control::forward", "rhio::server::http::tunnelled"),
    ("rhio::control::service", "rhio::server::nats"),
    ("rhio::logging", "rhio::telemetry::logging"),
    ("rhio::logging::sparing", "rhio::telemetry::logging::rate_limit"),
    ("rhio::otlp", "rhio::telemetry::otlp"),
    ("rhio::relaying", "rhio::relay"),
    ("rhio::relaying::door", "rhio::relay::acceptor"),
    ("rhio_blobs::bucket::s3::chain", "rhio_blobs::bucket::s3::client::credentials::chain"),
    ("rhio_blobs::bucket::s3::keyring", "rhio_blobs::bucket::s3::client::credentials"),
    ("rhio_blobs::bucket::s3::negotiation", "rhio_blobs::bucket::s3::write::negotiation"),
    ("rhio_blobs::bucket::s3::offer", "rhio_blobs::bucket::s3::write::metadata"),
    ("rhio_blobs::bucket::s3::probe::metadata", "rhio_blobs::bucket::s3::probe"),
    ("rhio_blobs::bucket::s3::read::warnings", "rhio_blobs::bucket::s3::read"),
    ("rhio_blobs::bucket::s3::retry", "rhio_blobs::bucket::s3::client::retry"),
    ("rhio_nats::connect", "rhio_nats::connection::reconnecting"),
    ("rhio_nats::fence", "rhio_nats::lease::fence"),
    ("rhio_nats::inbound", "rhio_nats::connection::listener::shared"),
    ("rhio_nats::raw", "rhio_nats::connection::raw"),
    ("rhio_nats::raw::servers", "rhio_nats::connection::servers"),
    ("rhio_nats::raw::tls", "rhio_nats::connection::tls"),
    ("rhio_nats::reader", "rhio_nats::read"),
    ("rhio_nats::state::intake", "rhio_nats::state::ingest_limit"),
    ("rhio_nats::state::opening", "rhio_nats::state::stream"),
    ("rhio_nats::state::opening::creation", "rhio_nats::state::stream"),
    ("rhio_nats::state::stream::open", "rhio_nats::state::stream"),
    ("rhio_net::accept", "rhio_net::endpoint::acceptor"),
    ("rhio_net::detour", "rhio_net::relay::proxy"),
    ("rhio_net::forwarder", "rhio_net::standby"),
    ("rhio_net::gossip", "rhio_net::discovery::gossip"),
    ("rhio_net::mdns", "rhio_net::discovery::mdns"),
    ("rhio_net::nearby", "rhio_net::discovery::mdns"),
    ("rhio_net::observer", "rhio_net::relay::address_discovery"),
    ("rhio_net::place", "rhio_net::discovery::own_addresses"),
    ("rhio_objects::import", "rhio_objects_ops::import"),
    ("rhio_objects::mover", "rhio_objects_ops::mover"),
    ("rhio_objects::restore", "rhio_objects_ops::restore"),
    ("rhio_router::messages", "rhio_messages"),
    ("rhio_router::messages::subscriber::checkpoint", "rhio_messages::subscriber::recovery::checkpoint"),
    ("rhio_router::messages::subscriber::dedup", "rhio_messages::subscriber::recovery::dedup"),
    ("rhio_router::messages::subscriber::identity", "rhio_messages::subscriber::recovery::identity"),
    ("rhio_router::messages::subscriber::original", "rhio_messages::subscriber::recovery::original"),
    ("rhio_router::messages::subscriber::recovery::dedup::holes", "rhio_messages::subscriber::recovery::dedup::state"),
    ("rhio_router::messages::subscriber::recovery::rejections", "rhio_messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::rejections", "rhio_messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::retry", "rhio_messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::writer::keys", "rhio_messages::subscriber::writer::conditional"),
    ("rhio_router::objects", "rhio_objects"),
    ("rhio_router::objects::import", "rhio_objects_ops::import"),
    ("rhio_router::objects::publisher::metadata_rescan", "rhio_objects::publisher::scanner::metadata_rescan"),
    ("rhio_router::objects::side_files", "rhio_objects::bucket::side_files"),
    ("rhio_router::objects::subscriber::denial", "rhio_objects::subscriber::worker"),
    ("rhio_router::objects::subscriber::repair", "rhio_objects::subscriber::scheduler::repair"),
    ("rhio_router::objects::subscriber::resync", "rhio_objects::subscriber::session::resync"),
    ("rhio_router::objects::subscriber::screening", "rhio_objects::subscriber::session::screening"),
    ("rhio_router::objects::verified", "rhio_objects::bucket::verified"),
    ("rhio_router::objects::writer::backup::copier", "rhio_objects::writer::backup"),
    ("rhio_router::objects::writer::delta::basis", "rhio_objects::writer::delta"),
    ("rhio_router::objects::writer::delta::hashes", "rhio_objects::writer::delta"),
    ("rhio_router::objects::writer::multipart_checkpoint", "rhio_objects::transfer::checkpoint"),
    ("rhio_router::replication", "rhio_replication"),
    ("rhio_router::replication::forks", "rhio_replication::logs::forks"),
    ("rhio_router::replication::grant_issuer", "rhio_replication::forwarding::grant_issuer"),
    ("rhio_router::replication::receipts::uplink", "rhio_replication::receipts::exchange"),
    ("rhio_router::replication::source_selection", "rhio_replication::client::source_selection"),
    ("rhio_router::replication::upstream", "rhio_replication::forwarding::upstream"),
    ("rhio_router::router", "rhio_router"),
    ("rhio_router::router::destination_probes", "rhio_router::serve::destination_probes"),
    ("rhio_router::router::dispatch", "rhio_router::serve"),
    ("rhio_router::router::readahead", "rhio_router::queries::readahead"),
    ("rhio_router::router::reconciler", "rhio_router::reconcile"),
    ("rhio_router::router::roster_store", "rhio_router::membership::store"),
    ("rhio_router::runtime", "rhio_replication::runtime"),
    ("rhio_router::status", "rhio_replication::status"),
];

/// The old paths whose modules no longer share a prefix of their own. A target matches by its characters, so
/// `rhio_objects` also covers `rhio_objects_ops`.
const SPLIT: &[(&str, &[&str])] = &[
    ("rhio_router", &["rhio_messages", "rhio_objects", "rhio_replication", "rhio_router"]),
    (
        "rhio_router::replication",
        &[
            "rhio_replication::client",
            "rhio_replication::clock_skew",
            "rhio_replication::duplicate_keys",
            "rhio_replication::forwarding",
            "rhio_replication::grants",
            "rhio_replication::logs",
            "rhio_replication::peer_records",
            "rhio_replication::receipt_store",
            "rhio_replication::receipts",
            "rhio_replication::server",
        ],
    ),
];

/// The paths that a filter's target covers today.
pub fn current_paths(target: &str) -> Vec<String> {
    match SPLIT.iter().find(|(old, _)| *old == target.trim_end_matches(':')) {
        Some((_, parts)) => parts.iter().map(|part| (*part).to_owned()).collect(),
        None => vec![current_path(target)],
    }
}

/// The longest old path that contains the target counts.
fn current_path(target: &str) -> String {
    let moves = RENAMED.iter().filter_map(|(old, new)| Some((new, target.strip_prefix(old)?)));
    let closest =
        moves.filter(|(_, rest)| rest.is_empty() || rest.starts_with("::")).min_by_key(|(_, rest)| rest.len());
    closest.map_or_else(|| target.to_owned(), |(new, rest)| format!("{new}{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_path_matches_whole_segments_only() {
        assert_eq!(current_path("rhio_nats::connect"), "rhio_nats::connection::reconnecting");
        assert_eq!(current_path("rhio_nats::connection"), "rhio_nats::connection");
    }

    #[test]
    fn no_current_path_is_renamed() {
        for (_, new) in RENAMED {
            assert_eq!(current_path(new), *new);
        }
    }
}
