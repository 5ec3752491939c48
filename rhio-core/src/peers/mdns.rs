//! The subset of multicast DNS that peer discovery on the local network needs.
//!
//! A node announces itself as the service instance `<key prefix>._rhio._udp.local`. One response has all records:
//!
//! | record | content |
//! | --- | --- |
//! | PTR of `_rhio._udp.local` | the service's name |
//! | SRV | port, and the host's name |
//! | TXT | `key=` and the public key, `network=` and 16 hex digits of the network id's hash |
//! | A, AAAA | the host's addresses |
//!
//! Announcements are public, unsigned and only hints: the connection authenticates the peer's key. The decoder also
//! receives other programs' packets, so it trusts no field.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::PublicKey;
use crate::peers::record::{MAX_ADDRESSES, is_usable};

/// The mDNS multicast group.
pub const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
/// The mDNS port.
pub const PORT: u16 = 5353;
/// Maximum packet length, in bytes.
pub const MAX_LEN: usize = 9000;
/// The TTL of announced records, in seconds.
pub const TTL: u32 = 120;

const SERVICE: [&str; 3] = ["_rhio", "_udp", "local"];
const RESPONSE_FLAGS: u16 = 0x8400;
const IS_RESPONSE: u16 = 0x8000;
const IN: u16 = 1;
/// Class bit that marks a record as unique to its owner.
const CACHE_FLUSH: u16 = 0x8000;

const A: u16 = 1;
const PTR: u16 = 12;
const TXT: u16 = 16;
const AAAA: u16 = 28;
const SRV: u16 = 33;
const ANY: u16 = 255;

/// A node on the local network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Its public key.
    pub key: PublicKey,
    /// The hash of its network id; see [`network_id_hash`].
    pub network: [u8; 8],
    /// Its listening addresses, all with the same port; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
}

/// An mDNS packet that concerns rhio.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// A query for rhio nodes.
    Question,
    /// A node's announcement.
    Here(Neighbour),
}

/// The hash that represents a network id in announcements.
pub fn network_id_hash(network_id: &str) -> [u8; 8] {
    let mut hash = [0; 8];
    hash.copy_from_slice(&blake3::derive_key("rhio nearby network 1", network_id.as_bytes())[..8]);
    hash
}

/// Encodes a query for rhio nodes.
pub fn question() -> Bytes {
    let mut out = header(0, 1, 0, 0);
    put_name(&mut out, &SERVICE);
    out.put_u16(PTR);
    out.put_u16(IN);
    out.freeze()
}

/// Encodes the announcement of `node`. Returns `None` if it has no address.
pub fn answer(node: &Neighbour) -> Option<Bytes> {
    let port = node.addresses.first()?.port();
    let short = node.key.short();
    let instance = [&short[..], SERVICE[0], SERVICE[1], SERVICE[2]];
    let host = format!("rhio-{short}");
    let ips = node.addresses.iter().filter(|address| address.port() == port).map(SocketAddr::ip);
    let ips: Vec<IpAddr> = ips.take(MAX_ADDRESSES).collect();
    let mut out = header(RESPONSE_FLAGS, 0, 1, 2 + ips.len() as u16);
    put_record(&mut out, &SERVICE, PTR, IN, |data| put_name(data, &instance));
    put_record(&mut out, &instance, SRV, IN | CACHE_FLUSH, |data| {
        // Priority and weight.
        data.put_u32(0);
        data.put_u16(port);
        put_name(data, &[&host, SERVICE[2]]);
    });
    put_record(&mut out, &instance, TXT, IN | CACHE_FLUSH, |data| {
        for text in [format!("key={}", node.key), format!("network={}", hex::encode(node.network))] {
            data.put_u8(text.len() as u8);
            data.put_slice(text.as_bytes());
        }
    });
    for ip in ips {
        let kind = if ip.is_ipv4() { A } else { AAAA };
        put_record(&mut out, &[&host, SERVICE[2]], kind, IN | CACHE_FLUSH, |data| match ip {
            IpAddr::V4(ip) => data.put_slice(&ip.octets()),
            IpAddr::V6(ip) => data.put_slice(&ip.octets()),
        });
    }
    Some(out.freeze())
}

fn header(flags: u16, questions: u16, answers: u16, additional: u16) -> BytesMut {
    let mut out = BytesMut::with_capacity(512);
    [0, flags, questions, answers, 0, additional].into_iter().for_each(|field| out.put_u16(field));
    out
}

fn put_name(out: &mut BytesMut, labels: &[&str]) {
    for label in labels {
        out.put_u8(label.len() as u8);
        out.put_slice(label.as_bytes());
    }
    out.put_u8(0);
}

fn put_record(out: &mut BytesMut, name: &[&str], kind: u16, class: u16, put: impl FnOnce(&mut BytesMut)) {
    put_name(out, name);
    out.put_u16(kind);
    out.put_u16(class);
    out.put_u32(TTL);
    let mut data = BytesMut::new();
    put(&mut data);
    out.put_u16(data.len() as u16);
    out.put_slice(&data);
}

/// Decodes a packet. Returns `None` if it does not concern rhio.
///
/// # Errors
/// If the packet is truncated or has a malformed name.
pub fn read(packet: Bytes) -> Result<Option<Packet>, DecodeError> {
    let mut reader = Decoder::new(packet);
    reader.take(2, "id")?;
    let flags = reader.u16("flags")?;
    let questions = reader.u16("questions")?;
    let records = (0..3).try_fold(0, |sum, _| Ok::<_, DecodeError>(sum + u32::from(reader.u16("records")?)))?;
    let mut queries_rhio = false;
    for _ in 0..questions {
        let name = read_name(&mut reader)?;
        let kind = reader.u16("kind")?;
        reader.take(2, "class")?;
        queries_rhio |= matches!(kind, PTR | ANY) && is_service(&name);
    }
    if flags & IS_RESPONSE == 0 {
        return Ok(queries_rhio.then_some(Packet::Question));
    }
    let mut response = Response::default();
    for _ in 0..records {
        read_name(&mut reader)?;
        let kind = reader.u16("kind")?;
        reader.take(2 + 4, "class and time")?;
        let len = usize::from(reader.u16("length")?);
        response.add_record(kind, reader.take(len, "data")?);
    }
    Ok(response.neighbour().map(Packet::Here))
}

/// Reads a name in wire format. A compression pointer ends the name and is not followed.
fn read_name(reader: &mut Decoder) -> Result<Bytes, DecodeError> {
    let whole = reader.peek();
    loop {
        match reader.u8("name")? {
            0 => break,
            len @ 1..=63 => drop(reader.take(len.into(), "name")?),
            0xc0..=0xff => {
                reader.take(1, "name")?;
                break;
            }
            _ => return Err(DecodeError::Invalid("name")),
        }
    }
    Ok(whole.slice(..whole.len() - reader.remaining()))
}

fn is_service(name: &[u8]) -> bool {
    let mut service = BytesMut::new();
    put_name(&mut service, &SERVICE);
    // Label lengths are below 64, so case folding does not affect them.
    service.eq_ignore_ascii_case(name)
}

/// The fields collected from a response's records.
#[derive(Default)]
struct Response {
    key: Option<PublicKey>,
    network: Option<[u8; 8]>,
    port: Option<u16>,
    ips: Vec<IpAddr>,
}

impl Response {
    fn add_record(&mut self, kind: u16, data: Bytes) {
        match kind {
            A => self.ips.extend(<[u8; 4]>::try_from(data.as_ref()).ok().map(IpAddr::from)),
            AAAA => self.ips.extend(<[u8; 16]>::try_from(data.as_ref()).ok().map(IpAddr::from)),
            SRV => self.port = data.get(4..6).and_then(|port| Some(u16::from_be_bytes(port.try_into().ok()?))),
            TXT => self.add_txt(data),
            _ => {}
        }
    }

    fn add_txt(&mut self, data: Bytes) {
        let mut reader = Decoder::new(data);
        while let Ok(len) = reader.u8("length")
            && let Ok(text) = reader.take(len.into(), "text")
        {
            let text = std::str::from_utf8(&text).unwrap_or_default();
            if let Some(key) = text.strip_prefix("key=") {
                self.key = key.parse().ok();
            } else if let Some(network) = text.strip_prefix("network=") {
                let mut hash = [0; 8];
                self.network = hex::decode_to_slice(network, &mut hash).is_ok().then_some(hash);
            }
        }
    }

    fn neighbour(self) -> Option<Neighbour> {
        let key = self.key?;
        let network = self.network?;
        let port = self.port?;
        let addresses = self.ips.into_iter().map(|ip| SocketAddr::new(ip.to_canonical(), port)).filter(is_usable);
        let addresses: Vec<_> = addresses.take(MAX_ADDRESSES).collect();
        (!addresses.is_empty()).then_some(Neighbour { key, network, addresses })
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use proptest::prelude::*;

    use super::*;

    fn node() -> Neighbour {
        Neighbour {
            key: SigningKey::from_bytes(&[1; 32]).verifying_key().into(),
            network: network_id_hash("n"),
            addresses: vec!["192.0.2.7:9102".parse().unwrap(), "[2001:db8::1]:9102".parse().unwrap()],
        }
    }

    #[test]
    fn encoding_matches_the_vectors_and_round_trips() {
        let packets = [question(), answer(&node()).unwrap()];
        let lines: Vec<_> = packets.iter().map(hex::encode).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/nearby.txt").trim());
        let [question, answer] = packets.map(|packet| read(packet).unwrap());
        assert_eq!((question, answer), (Some(Packet::Question), Some(Packet::Here(node()))));
        assert_eq!(super::answer(&Neighbour { addresses: vec![], ..node() }), None);
    }

    #[test]
    fn packets_of_other_services_are_ignored() {
        let mut printers = header(0, 1, 0, 0);
        put_name(&mut printers, &["_ipp", "_tcp", "local"]);
        printers.put_slice(&[0, 12, 0, 1]);
        assert_eq!(read(printers.freeze()), Ok(None));
        // A name with a compression pointer, as most responders write it.
        let mut printer = header(RESPONSE_FLAGS, 0, 1, 0);
        printer.put_slice(&[1, b'a', 0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, 1]);
        assert_eq!(read(printer.freeze()), Ok(None));
    }

    #[test]
    fn queries_are_case_insensitive() {
        let query = question().to_ascii_uppercase();
        assert_eq!(read(query.into()), Ok(Some(Packet::Question)));
    }

    proptest! {
        #[test]
        fn truncated_or_corrupt_packets_never_panic(cut in 0usize..400, at in 0usize..400, byte: u8) {
            let mut bytes = answer(&node()).unwrap().to_vec();
            if let Some(changed) = bytes.get_mut(at) {
                *changed = byte;
            }
            bytes.truncate(cut);
            if let Ok(Some(Packet::Here(node))) = read(bytes.into()) {
                prop_assert!(node.addresses.len() <= MAX_ADDRESSES && node.addresses.iter().all(is_usable));
            }
        }
    }
}
