//! Peer records: a node's signed addresses, and the peers that may receive them.
//!
//! Other nodes forward a record unchanged to the peers that it lists. It is a [`Statement`]: a node's newest record
//! wins, regardless of its sender. The addresses are only hints, because the connection authenticates the peer's key.
//!
//! | field | bytes |
//! | --- | --- |
//! | version | u64 |
//! | audience | as the access rule of a [grant](crate::peers::grant) |
//! | address count | u8 |
//! | per address: IPv6, or IPv4 mapped into it; port | 16, u16 |

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded};
use crate::id::PublicKey;
use crate::peers::access::AllowedPeers;
use crate::peers::grant::Admission;
use crate::statement::{Signed, Statement};

/// Maximum addresses in a record.
pub const MAX_ADDRESSES: usize = 16;
/// Maximum peers that a record lists. The record is not forwarded to those beyond the limit, in hash order.
pub const MAX_AUDIENCE: usize = 1024;
pub(crate) const ADDRESS_LEN: usize = 16 + 2;

/// A peer record with the node's signature.
pub type SignedPeerRecord = Signed<PeerRecord>;

/// Where a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    /// Increases with each record: milliseconds since the Unix epoch, by the signer's clock.
    pub version: u64,
    /// The signer's known peers, which may receive the record.
    pub acquaintances: Admission,
    /// The signer's addresses, best first; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
}

/// Whether a peer can dial `address`.
pub fn is_usable(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let is_routable = match ip {
        IpAddr::V4(ip) => !ip.is_broadcast(),
        // A link-local address needs an interface scope.
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && is_routable
}

/// The first [`MAX_ADDRESSES`] distinct usable addresses, in canonical form.
pub(crate) fn usable(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let canonical = |address: &SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let mut unique: Vec<SocketAddr> = Vec::new();
    for address in addresses.iter().map(canonical).filter(is_usable) {
        if unique.len() < MAX_ADDRESSES && !unique.contains(&address) {
            unique.push(address);
        }
    }
    unique
}

impl PeerRecord {
    /// Creates a record, truncated to the limits and without unusable addresses. Use a fresh `salt` each time.
    pub fn new(version: u64, known: &AllowedPeers, salt: [u8; 16], addresses: &[SocketAddr]) -> Self {
        let mut acquaintances = Admission::of(known, salt);
        if let Admission::Marked { marks, .. } = &mut acquaintances {
            marks.truncate(MAX_AUDIENCE);
        }
        Self { version, acquaintances, addresses: usable(addresses) }
    }

    /// Whether `node` may receive the record.
    pub fn admits(&self, node: &PublicKey) -> bool {
        self.acquaintances.admits(node)
    }
}

impl Statement for PeerRecord {
    const CONTEXT: &'static str = "rhio whereabouts 1";
    const MAX_LEN: usize = 8 + Admission::max_len(MAX_AUDIENCE) + 1 + MAX_ADDRESSES * ADDRESS_LEN;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.version);
        self.acquaintances.put(out);
        put_addresses(out, &self.addresses);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let version = reader.u64("version")?;
        let acquaintances = Admission::read(reader)?;
        let addresses = read_addresses(reader)?;
        Ok(Self { version, acquaintances, addresses })
    }
}

/// Appends a count and at most [`MAX_ADDRESSES`].
pub(crate) fn put_addresses(out: &mut BytesMut, addresses: &[SocketAddr]) {
    let addresses = addresses.iter().take(MAX_ADDRESSES);
    out.put_u8(addresses.len() as u8);
    addresses.for_each(|address| put_address(out, Some(*address)));
}

/// Reads a count and that many addresses, all of which must be usable.
pub(crate) fn read_addresses(reader: &mut Decoder) -> Result<Vec<SocketAddr>, DecodeError> {
    let count = bounded(reader.u8("address count")?, MAX_ADDRESSES, "address count")?;
    (0..count).map(|_| read_address(reader)?.ok_or(DecodeError::Invalid("address"))).collect()
}

/// Appends an address; zeros when there is none.
pub(crate) fn put_address(out: &mut BytesMut, address: Option<SocketAddr>) {
    let ip = match address.map(|address| address.ip()) {
        None => Ipv6Addr::UNSPECIFIED,
        Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped(),
        Some(IpAddr::V6(ip)) => ip,
    };
    out.put_slice(&ip.octets());
    out.put_u16(address.map_or(0, |address| address.port()));
}

/// Reads a usable address, or `None` for all zeros.
pub(crate) fn read_address(reader: &mut Decoder) -> Result<Option<SocketAddr>, DecodeError> {
    let bytes = reader.take(16, "address")?;
    let octets: [u8; 16] = bytes.as_ref().try_into().map_err(|_| DecodeError::Invalid("address"))?;
    let ip = Ipv6Addr::from(octets);
    let port = reader.u16("port")?;
    if ip.is_unspecified() && port == 0 {
        return Ok(None);
    }
    let address = SocketAddr::new(IpAddr::V6(ip).to_canonical(), port);
    if is_usable(&address) { Ok(Some(address)) } else { Err(DecodeError::Invalid("address")) }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use proptest::prelude::*;

    use super::*;

    fn key(fill: u8) -> SigningKey {
        SigningKey::from_bytes(&[fill; 32])
    }

    fn listed(keys: &[u8]) -> AllowedPeers {
        AllowedPeers::Listed(keys.iter().map(|fill| key(*fill).verifying_key().into()).collect())
    }

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn encoding_matches_the_vectors_and_round_trips() {
        let both = addresses(&["192.0.2.7:9102", "[2001:db8::1]:9103"]);
        let all = [
            PeerRecord::new(5, &listed(&[2, 3]), [7; 16], &both),
            PeerRecord::new(6, &AllowedPeers::Anyone, [0; 16], &[]),
        ];
        let signed = all.map(|record| SignedPeerRecord::sign(&key(1), record));
        let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/whereabouts.txt").trim());
        for signed in signed {
            assert_eq!(SignedPeerRecord::read(signed.raw().clone()), Ok(signed));
        }
    }

    #[test]
    fn unusable_addresses_are_dropped_and_rejected() {
        let unusable = ["0.0.0.0:1", "[::]:1", "224.0.0.251:1", "255.255.255.255:1", "[fe80::1]:1", "10.0.0.1:0"];
        let good = ["10.0.0.1:1", "127.0.0.1:1", "[::ffff:10.0.0.1]:1", "[fd00::1]:1"];
        let all = [&unusable[..], &good[..]].concat();
        let record = PeerRecord::new(1, &AllowedPeers::Anyone, [0; 16], &addresses(&all));
        assert_eq!(record.addresses, addresses(&["10.0.0.1:1", "127.0.0.1:1", "[fd00::1]:1"]), "deduplicated");
        for address in addresses(&unusable) {
            let mut out = BytesMut::new();
            put_address(&mut out, Some(address));
            assert!(read_address(&mut Decoder::new(out.freeze())).is_err(), "{address}");
        }
    }

    proptest! {
        #[test]
        fn addresses_are_truncated_to_the_limit(known in 0usize..3, is_open: bool, count in 0u16..40) {
            let keys: Vec<u8> = (1..=known as u8).collect();
            let known = if is_open { AllowedPeers::Anyone } else { listed(&keys) };
            let all: Vec<SocketAddr> = (1..=count).map(|port| ([10, 0, 0, 1], port).into()).collect();
            let signed = SignedPeerRecord::sign(&key(1), PeerRecord::new(1, &known, [0; 16], &all));
            let read = SignedPeerRecord::read(signed.raw().clone()).unwrap();
            prop_assert_eq!(&read.statement().addresses[..], &all[..all.len().min(MAX_ADDRESSES)]);
        }
    }
}
