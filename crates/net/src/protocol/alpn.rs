//! The ALPN identifiers, which select the protocol in the handshake.

/// The protocol version that is shown to operators.
pub const PROTOCOL_VERSION: u8 = 2;

/// The identifiers that an endpoint offers. Each includes the network id, so a handshake between two networks fails.
#[derive(Clone, Debug)]
pub(crate) struct Alpns {
    ordinary: Vec<u8>,
    /// Selects the timing of a metered connection.
    metered: Vec<u8>,
    /// That of the first releases. A completed handshake shows the peer's key, so that the refusal can name it.
    outdated: Vec<u8>,
}

impl Alpns {
    pub(crate) fn new(network_id: &str) -> Self {
        Self {
            ordinary: identifier("rhio/2", network_id),
            metered: identifier("rhio/2-metered", network_id),
            outdated: identifier("rhio/1", network_id),
        }
    }

    /// Never empty. The accepting side picks the first of its own list that the dialling side offers.
    pub(crate) fn offered(&self, is_metered: bool) -> Vec<Vec<u8>> {
        let metered = is_metered.then_some(&self.metered);
        metered.into_iter().chain([&self.ordinary, &self.outdated]).cloned().collect()
    }

    pub(crate) fn metered(&self) -> &[u8] {
        &self.metered
    }

    pub(crate) fn is_metered(&self, alpn: &[u8]) -> bool {
        self.metered == alpn
    }

    pub(crate) fn is_outdated(&self, alpn: &[u8]) -> bool {
        self.outdated == alpn
    }
}

fn identifier(name: &str, network_id: &str) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes()).update(blake3::hash(network_id.as_bytes()).as_bytes());
    hasher.finalize().as_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_never_change() {
        let expected = ["rhio/2-metered", "rhio/2", "rhio/1"].map(|name| {
            let input = [name.as_bytes(), blake3::hash(b"network").as_bytes()].concat();
            blake3::hash(&input).as_bytes().to_vec()
        });
        assert_eq!(Alpns::new("network").offered(true), expected);
        assert_eq!(Alpns::new("network").offered(false), expected[1..]);
    }
}
