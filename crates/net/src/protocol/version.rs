//! Protocol versions, and the ALPN identifiers that select one in the handshake.

use rhio_core::wire::PROTOCOL;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Frozen: nodes that speak only this close the connection on anything they do not know.
    V1,
    /// Adds capabilities and optional fields. An unknown request only resets its stream, with the code `Unsupported`.
    V2,
}

impl Version {
    /// The version that this node prefers.
    pub const LATEST: Self = Self::V2;
    /// In order of preference.
    const ALL: [Self; 2] = [Self::V2, Self::V1];

    /// The number shown to operators.
    pub fn number(self) -> u8 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }

    /// The ALPN identifier. It includes the network id, so a handshake between two networks fails.
    pub fn alpn(self, network_id: &str) -> Vec<u8> {
        let name = match self {
            Self::V1 => PROTOCOL,
            Self::V2 => b"rhio/2",
        };
        let mut hasher = blake3::Hasher::new();
        hasher.update(name).update(blake3::hash(network_id.as_bytes()).as_bytes());
        hasher.finalize().as_bytes().to_vec()
    }
}

/// The ALPN identifiers that an endpoint offers, in order of preference.
#[derive(Clone, Debug)]
pub(crate) struct Alpns(Vec<(Version, Vec<u8>)>);

impl Alpns {
    /// Those of all versions up to `latest`.
    pub(crate) fn new(network_id: &str, latest: Version) -> Self {
        let versions = Version::ALL.into_iter().filter(|version| *version <= latest);
        Self(versions.map(|version| (version, version.alpn(network_id))).collect())
    }

    /// Never empty. The accepting side picks the first of its own list that the dialling side offers.
    pub(crate) fn offered(&self) -> Vec<Vec<u8>> {
        self.0.iter().map(|(_, alpn)| alpn.clone()).collect()
    }

    /// The version that a handshake has selected. TLS only selects an identifier that was offered.
    pub(crate) fn version_of(&self, selected: &[u8]) -> Version {
        self.0.iter().find(|(_, alpn)| alpn == selected).map_or(Version::V1, |(version, _)| *version)
    }
}
