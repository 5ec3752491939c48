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
    ("rhio_router::messages::subscriber::checkpoint", "rhio_router::messages::subscriber::recovery::checkpoint"),
    ("rhio_router::messages::subscriber::dedup", "rhio_router::messages::subscriber::recovery::dedup"),
    ("rhio_router::messages::subscriber::identity", "rhio_router::messages::subscriber::recovery::identity"),
    ("rhio_router::messages::subscriber::original", "rhio_router::messages::subscriber::recovery::original"),
    ("rhio_router::messages::subscriber::recovery::rejections", "rhio_router::messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::rejections", "rhio_router::messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::retry", "rhio_router::messages::subscriber::recovery::retry"),
    ("rhio_router::messages::subscriber::writer::keys", "rhio_router::messages::subscriber::writer::conditional"),
    ("rhio_router::objects::publisher::metadata_rescan", "rhio_router::objects::publisher::scanner::metadata_rescan"),
    ("rhio_router::objects::side_files", "rhio_router::objects::bucket::side_files"),
    ("rhio_router::objects::subscriber::denial", "rhio_router::objects::subscriber::worker"),
    ("rhio_router::objects::subscriber::repair", "rhio_router::objects::subscriber::scheduler::repair"),
    ("rhio_router::objects::subscriber::resync", "rhio_router::objects::subscriber::session::resync"),
    ("rhio_router::objects::subscriber::screening", "rhio_router::objects::subscriber::session::screening"),
    ("rhio_router::objects::verified", "rhio_router::objects::bucket::verified"),
    ("rhio_router::objects::writer::backup::copier", "rhio_router::objects::writer::backup"),
    ("rhio_router::objects::writer::delta::basis", "rhio_router::objects::writer::delta"),
    ("rhio_router::objects::writer::delta::hashes", "rhio_router::objects::writer::delta"),
    ("rhio_router::objects::writer::multipart_checkpoint", "rhio_router::objects::transfer::checkpoint"),
    ("rhio_router::replication::forks", "rhio_router::replication::logs::forks"),
    ("rhio_router::replication::grant_issuer", "rhio_router::replication::forwarding::grant_issuer"),
    ("rhio_router::replication::receipts::uplink", "rhio_router::replication::receipts::exchange"),
    ("rhio_router::replication::source_selection", "rhio_router::replication::client::source_selection"),
    ("rhio_router::replication::upstream", "rhio_router::replication::forwarding::upstream"),
    ("rhio_router::router::destination_probes", "rhio_router::router::serve::destination_probes"),
    ("rhio_router::router::dispatch", "rhio_router::router::serve"),
    ("rhio_router::router::readahead", "rhio_router::router::queries::readahead"),
    ("rhio_router::router::reconciler", "rhio_router::router::reconcile"),
    ("rhio_router::router::roster_store", "rhio_router::router::membership::store"),
];

/// The path of a filter's target today. The longest old path that contains the target counts.
pub fn current_path(target: &str) -> String {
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
