//! One module per section, with its keys, its decoder and the types that only it uses.
//!
//! A decoder reads all of its keys even after an error, then calls `Table::done`, which reports any others. The hint for an
//! unknown key lists the known ones in the order in which they were read.

pub mod api;
mod checks;
pub mod collections;
mod context;
mod filters;
mod forwarding;
mod glob_mistakes;
mod import;
mod nats;
pub mod network;
mod nodes;
mod obsolete;
mod patterns;
mod publish;
mod rate_schedule;
pub mod relay;
pub mod root;
mod s3;
pub mod s3_gateway;
mod subscribe;
pub mod tracing;

use std::path::PathBuf;

use crate::key::Key;
use crate::key_info::KeyInfo;
use crate::reader::Table;

/// The keys under each heading of the reference page, which lists legacy keys separately.
pub const CHAPTERS: &[(&str, &[&[KeyInfo]])] = &[
    ("Node", &[root::KEYS, api::KEYS, tracing::KEYS]),
    ("Peers and network", &[nodes::KEYS, network::KEYS, rate_schedule::KEYS, forwarding::KEYS]),
    ("NATS", &[nats::KEYS]),
    ("S3", &[s3::KEYS, root::BLOBS_KEYS, import::KEYS]),
    ("S3 gateway", &[s3_gateway::KEYS]),
    (
        "Publications and subscriptions",
        &[
            publish::KEYS,
            publish::subjects::KEYS,
            publish::streams::KEYS,
            publish::buckets::KEYS,
            subscribe::KEYS,
            subscribe::subjects::KEYS,
            subscribe::create::KEYS,
            subscribe::create::OVERRIDE_KEYS,
            subscribe::streams::KEYS,
            subscribe::buckets::KEYS,
        ],
    ),
    ("Collections and validation", &[collections::KEYS]),
    ("Relay", &[relay::KEYS]),
];

/// Every key.
pub fn keys() -> impl Iterator<Item = &'static KeyInfo> {
    CHAPTERS.iter().flat_map(|(_, sections)| sections.iter().copied().flatten()).chain(obsolete::KEYS)
}

/// Where a server's certificate is. Both files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// PEM file with the certificate chain, leaf first.
    pub cert: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
}

/// Decodes `api.tls` or `relay.tls`.
fn tls_files(table: Table, cert: &Key<PathBuf>, key: &Key<PathBuf>) -> Option<TlsFiles> {
    let cert = cert.get(&table);
    let key = key.get(&table);
    table.done();
    Some(TlsFiles { cert: cert?, key: key? })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::key_info::Role;
    use crate::reader::{Notes, Table};
    use crate::tree::{self, Origin};

    /// The operator passes a plain setting on unchecked.
    #[test]
    fn no_plain_setting_is_named_like_a_secret_a_path_or_a_command() {
        let endings =
            "ca cert command dir dirs endpoint exec file headers key password path process proxy secret token url urls";
        let harmless = ["public_key", "require_token"];
        for key in keys().filter(|key| key.role() == Role::Setting && !harmless.contains(&key.name())) {
            let last = key.name().rsplit('_').next().unwrap();
            assert!(!endings.split(' ').any(|ending| ending == last), "{} needs a role", key.path);
        }
    }

    /// Opens every declared key as a section and as a list of sections, so the decoder asks for all that is below it.
    #[test]
    fn the_decoder_reads_exactly_the_keys_that_are_declared() {
        let notes = Notes { asked: Some(Default::default()), ..Notes::default() };
        for key in keys() {
            for leaf in ["{}", "[{}]"] {
                let text = key.path.rsplit('.').fold(leaf.to_owned(), |inner, name| match name.strip_suffix("[]") {
                    Some(list) => format!("{{{list}: [{inner}]}}"),
                    None => format!("{{{name}: {inner}}}"),
                });
                let tree = tree::parse(&text, Origin::File).unwrap();
                root::decode(Table::root(&notes, &tree).unwrap());
            }
        }
        // Both lists share the overrides of `create`.
        let declared_as =
            |path: &String| path.replace("[0]", "[]").replace("streams[].create.", "nats_subjects[].create.");
        let read: BTreeSet<String> = notes.asked.unwrap().take().iter().map(declared_as).collect();
        let declared: BTreeSet<String> = keys().map(|key| key.path.to_owned()).collect();
        let different: Vec<_> = read.symmetric_difference(&declared).collect();
        assert!(different.is_empty(), "declared but not read, or read in the wrong section: {different:?}");
    }
}
