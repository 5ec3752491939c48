//! Fuzz targets for everything of rhio that reads bytes from a peer, from a server or from storage.
//!
//! A target is a function of any bytes. It panics when the code under test panics, or does what it must never do. The
//! same functions run in two ways:
//!
//! - `tests/short.rs` runs each for some seconds, on seeds and on random changes of them, as an ordinary test of
//!   `make test`. What failed once lies in `corpus/` and runs first.
//! - `make fuzz TARGET=applier SECONDS=600` runs one under libFuzzer, which is led by the branches that are taken. It
//!   takes a C++ compiler and the stable toolchain, nothing more.

#![forbid(unsafe_code)]

mod anti_entropy;
mod applier;
mod blob_request;
mod block_hashes;
mod checkpoint;
mod chunks;
mod collections;
mod compact;
mod config;
mod decode;
mod digests;
mod filter;
mod join;
mod landing;
mod mirrors;
mod mounts;
pub mod mutate;
mod nats;
mod omissions;
mod operation;
mod proofs;
mod protocol;
mod relaying;
mod s3;
mod seeds;
mod session;
mod signed;
mod text;
mod world;

/// Something that takes any bytes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its name.
    pub name: &'static str,
    /// Takes an input; panics when what it tests is broken.
    pub run: fn(&[u8]),
    /// Inputs to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Every target.
pub const TARGETS: [Target; 46] = [
    Target { name: "frame", run: protocol::run, seeds: protocol::seeds },
    Target { name: "compact", run: compact::run, seeds: compact::seeds },
    Target { name: "join_token", run: join::token, seeds: join::tokens },
    Target { name: "join_frame", run: join::frame, seeds: join::frames },
    Target { name: "record", run: decode::record, seeds: seeds::records },
    Target { name: "body", run: decode::body, seeds: seeds::bodies },
    Target { name: "descriptor", run: decode::descriptor, seeds: seeds::descriptors },
    Target { name: "charter", run: decode::charter, seeds: seeds::charters },
    Target { name: "fork", run: decode::fork, seeds: seeds::forks },
    Target { name: "whereabouts", run: decode::whereabouts, seeds: seeds::whereabouts },
    Target { name: "claim", run: decode::claim, seeds: seeds::claims },
    Target { name: "invitation", run: decode::invitation, seeds: seeds::invitations },
    Target { name: "omission", run: decode::omission, seeds: seeds::omissions },
    Target { name: "nearby", run: decode::nearby, seeds: seeds::nearby },
    Target { name: "commit", run: decode::commit, seeds: seeds::commits },
    Target { name: "operation", run: operation::run, seeds: seeds::operations },
    Target { name: "progress", run: decode::progress, seeds: seeds::progresses },
    Target { name: "checkpoint", run: checkpoint::run, seeds: checkpoint::seeds },
    Target { name: "receipt", run: proofs::receipt, seeds: proofs::receipts },
    Target { name: "proof", run: proofs::proof, seeds: proofs::proofs },
    Target { name: "delta", run: collections::delta, seeds: collections::deltas },
    Target { name: "entity_state", run: collections::entity_state, seeds: collections::entity_states },
    Target { name: "seen", run: collections::seen, seeds: collections::seen_sets },
    Target { name: "json_integers", run: collections::json_integers, seeds: collections::json_texts },
    Target { name: "lines", run: text::lines, seeds: text::bodies },
    Target { name: "duration", run: text::duration, seeds: text::durations },
    Target { name: "rate_schedule", run: config::rate_schedule, seeds: config::windows },
    Target { name: "proxy_setting", run: config::proxy, seeds: config::proxies },
    Target { name: "anti_entropy", run: anti_entropy::run, seeds: anti_entropy::seeds },
    Target { name: "blob_request", run: blob_request::run, seeds: blob_request::seeds },
    Target { name: "content_chunks", run: chunks::run, seeds: chunks::seeds },
    Target { name: "block_hashes", run: block_hashes::run, seeds: block_hashes::seeds },
    Target { name: "digests", run: digests::run, seeds: digests::seeds },
    Target { name: "omissions", run: omissions::run, seeds: omissions::seeds },
    Target { name: "s3_response", run: s3::parse_response, seeds: s3::responses },
    Target { name: "s3_gateway", run: s3::parse_request, seeds: s3::requests },
    Target { name: "mounts", run: mounts::run, seeds: mounts::seeds },
    Target { name: "signed", run: signed::run, seeds: signed::seeds },
    Target { name: "filter", run: filter::run, seeds: seeds::filters },
    Target { name: "nats", run: nats::run, seeds: nats::seeds },
    Target { name: "nats_leaf", run: nats::run_as_leaf, seeds: nats::leaf_seeds },
    Target { name: "mirror_span", run: mirrors::run, seeds: mirrors::seeds },
    Target { name: "relaying", run: relaying::run, seeds: relaying::seeds },
    Target { name: "session", run: session::run, seeds: seeds::scripts },
    Target { name: "landing", run: landing::run, seeds: seeds::scripts },
    Target { name: "applier", run: applier::run, seeds: seeds::scripts },
];

/// The target of this name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.into_iter().find(|target| target.name == name)
}
