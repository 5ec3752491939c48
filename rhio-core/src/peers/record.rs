//! Where a node can be reached, as it says itself, and who may be told.
//!
//! Others hand it on unchanged to the nodes that it names. It is a [`Statement`]: the newest one of a node counts,
//! whoever brings it. Nothing else is believed because of it: who is dialled must have the key.
//!
//! | field | bytes |
//! | --- | --- |
//! | version | u64 |
//! | who may be told | as who may read in a [charter](crate::peers::grant) |
//! | address count | u8 |
//! | per address: IPv6, or IPv4 mapped into it; port | 16, u16 |

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::PublicKey;
use crate::peers::access::Readers;
use crate::peers::grant::Admission;
use crate::statement::{Signed, Statement};

/// Most addresses that a node says of itself.
pub const MAX_ADDRESSES: usize = 16;
/// Most nodes that it names to be told. Whoever comes behind them in the order of their marks hears it from itself only.
pub const MAX_ACQUAINTANCES: usize = 1024;
/// Bytes of an address.
pub(crate) const ADDRESS_LEN: usize = 16 + 2;

/// Whereabouts with the node's signature.
pub type SignedPeerRecord = Signed<PeerRecord>;

/// Where a node can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    /// Later ones have greater numbers: milliseconds since the Unix epoch, by the node's own clock.
    pub version: u64,
    /// The nodes that it knows, who may be told.
    pub acquaintances: Admission,
    /// Its addresses, the best ones first, at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
}

/// Whether another machine can make anything of an address.
pub fn is_usable(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let leads_somewhere = match ip {
        IpAddr::V4(ip) => !ip.is_broadcast(),
        // Good only together with an interface.
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && leads_somewhere
}

/// The first [`MAX_ADDRESSES`] of those that others can use, each once.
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
    /// Keeps the bounds, and leaves out addresses that are of no use to others. `salt` should be another one each time.
    pub fn new(version: u64, known: &Readers, salt: [u8; 16], addresses: &[SocketAddr]) -> Self {
        let mut acquaintances = Admission::of(known, salt);
        if let Admission::Marked { marks, .. } = &mut acquaintances {
            marks.truncate(MAX_ACQUAINTANCES);
        }
        Self { version, acquaintances, addresses: usable(addresses) }
    }

    /// Whether this node may be told.
    pub fn admits(&self, node: &PublicKey) -> bool {
        self.acquaintances.admits(node)
    }
}

impl Statement for PeerRecord {
    const CONTEXT: &'static str = "rhio whereabouts 1";
    const MAX_LEN: usize = 8 + Admission::max_len(MAX_ACQUAINTANCES) + 1 + MAX_ADDRESSES * ADDRESS_LEN;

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

/// Reads them, each of which others can use.
pub(crate) fn read_addresses(reader: &mut Decoder) -> Result<Vec<SocketAddr>, DecodeError> {
    let count = usize::from(reader.u8("address count")?);
    if count > MAX_ADDRESSES {
        return Err(DecodeError::TooLarge { what: "address count", got: count as u64, max: MAX_ADDRESSES as u64 });
    }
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

/// Reads an address that others can use, or that there is none.
pub(crate) fn read_address(reader: &mut Decoder) -> Result<Option<SocketAddr>, DecodeError> {
    let bytes = reader.take(16, "address")?;
    let octets: [u8; 16] = bytes.as_ref().try_into().map_err(|_| DecodeError::Invalid("address"))?;
    let (ip, port) = (Ipv6Addr::from(octets), reader.u16("port")?);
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

    fn listed(keys: &[u8]) -> Readers {
        Readers::Listed(keys.iter().map(|fill| key(*fill).verifying_key().into()).collect())
    }

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn whereabouts_have_the_bytes_that_were_agreed_and_read_back() {
        let both = addresses(&["192.0.2.7:9102", "[2001:db8::1]:9103"]);
        let all =
            [PeerRecord::new(5, &listed(&[2, 3]), [7; 16], &both), PeerRecord::new(6, &Readers::Anyone, [0; 16], &[])];
        let signed = all.map(|said| SignedPeerRecord::sign(&key(1), said));
        let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/whereabouts.txt").trim());
        for signed in signed {
            assert_eq!(SignedPeerRecord::read(signed.raw().clone()), Ok(signed));
        }
    }

    #[test]
    fn what_others_can_make_nothing_of_is_neither_said_nor_read() {
        let useless = ["0.0.0.0:1", "[::]:1", "224.0.0.251:1", "255.255.255.255:1", "[fe80::1]:1", "10.0.0.1:0"];
        let good = ["10.0.0.1:1", "127.0.0.1:1", "[::ffff:10.0.0.1]:1", "[fd00::1]:1"];
        let all = [&useless[..], &good[..]].concat();
        let said = PeerRecord::new(1, &Readers::Anyone, [0; 16], &addresses(&all));
        assert_eq!(said.addresses, addresses(&["10.0.0.1:1", "127.0.0.1:1", "[fd00::1]:1"]), "each once");
        for address in addresses(&useless) {
            let mut out = BytesMut::new();
            put_address(&mut out, Some(address));
            assert!(read_address(&mut Decoder::new(out.freeze())).is_err(), "{address}");
        }
    }

    proptest! {
        #[test]
        fn whereabouts_keep_their_bounds(known in 0usize..3, many: bool, count in 0u16..40) {
            let keys: Vec<u8> = (1..=known as u8).collect();
            let known = if many { Readers::Anyone } else { listed(&keys) };
            let all: Vec<SocketAddr> = (1..=count).map(|port| ([10, 0, 0, 1], port).into()).collect();
            let signed = SignedPeerRecord::sign(&key(1), PeerRecord::new(1, &known, [0; 16], &all));
            let read = SignedPeerRecord::read(signed.raw().clone()).unwrap();
            prop_assert_eq!(&read.said().addresses[..], &all[..all.len().min(MAX_ADDRESSES)]);
        }
    }
}
