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
        identifier(name, network_id)
    }
}

fn identifier(name: &[u8], network_id: &str) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name).update(blake3::hash(network_id.as_bytes()).as_bytes());
    hasher.finalize().as_bytes().to_vec()
}

/// The ALPN identifiers that an endpoint offers.
#[derive(Clone, Debug)]
pub(crate) struct Alpns {
    /// In order of preference.
    versions: Vec<(Version, Vec<u8>)>,
    /// Selects version 2 with the timing of a metered connection.
    metered: Option<Vec<u8>>,
}

impl Alpns {
    /// Those of all versions up to `latest`.
    pub(crate) fn new(network_id: &str, latest: Version) -> Self {
        let versions = Version::ALL.into_iter().filter(|version| *version <= latest);
        let versions = versions.map(|version| (version, version.alpn(network_id))).collect();
        Self { versions, metered: (latest >= Version::V2).then(|| identifier(b"rhio/2-metered", network_id)) }
    }

    /// Never empty. The accepting side picks the first of its own list that the dialling side offers.
    pub(crate) fn offered(&self, is_metered: bool) -> Vec<Vec<u8>> {
        let metered = self.metered.iter().filter(|_| is_metered);
        metered.chain(self.versions.iter().map(|(_, alpn)| alpn)).cloned().collect()
    }

    pub(crate) fn metered(&self) -> Option<&[u8]> {
        self.metered.as_deref()
    }

    pub(crate) fn is_metered(&self, alpn: &[u8]) -> bool {
        self.metered() == Some(alpn)
    }

    /// The version that a handshake has selected. TLS only selects an identifier that was offered.
    pub(crate) fn version_of(&self, selected: &[u8]) -> Version {
        if self.is_metered(selected) {
            return Version::V2;
        }
        self.versions.iter().find(|(_, alpn)| alpn == selected).map_or(Version::V1, |(version, _)| *version)
    }
}
