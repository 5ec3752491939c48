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

use bytes::Bytes;
use simple_dns::rdata::{RData, SRV, TXT};
use simple_dns::{CLASS, Name, PacketFlag, ParsingOptions, QTYPE, Question, ResourceRecord, TYPE, WritingOptions};

use crate::codec::DecodeError;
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

const SERVICE: &str = "_rhio._udp.local";
/// The most compression pointers that are followed in a packet. Each may expand to a name of 127 labels.
const MAX_POINTERS: usize = 256;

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
pub fn question() -> Option<Bytes> {
    let mut packet = simple_dns::Packet::new_query(0);
    packet.questions.push(Question::new(Name::new_unchecked(SERVICE), TYPE::PTR.into(), CLASS::IN.into(), false));
    encode(&packet)
}

/// Encodes the announcement of `node`. Returns `None` if it has no address.
pub fn answer(node: &Neighbour) -> Option<Bytes> {
    let port = node.addresses.first()?.port();
    let instance = format!("{}.{SERVICE}", node.key.short());
    let host = format!("rhio-{}.local", node.key.short());
    let key = format!("key={}", node.key);
    let network = format!("network={}", hex::encode(node.network));

    let service = RData::SRV(SRV { priority: 0, weight: 0, port, target: Name::new_unchecked(&host) });
    let text = RData::TXT(TXT::new().with_string(&key).ok()?.with_string(&network).ok()?);
    let addresses = node.addresses.iter().filter(|address| address.port() == port).take(MAX_ADDRESSES);
    let addresses = addresses.map(|address| match address.ip() {
        IpAddr::V4(ip) => record(&host, RData::A(ip.into())),
        IpAddr::V6(ip) => record(&host, RData::AAAA(ip.into())),
    });
    let own_records = [record(&instance, service), record(&instance, text)].into_iter().chain(addresses);

    let mut packet = simple_dns::Packet::new_reply(0);
    packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    packet.answers.push(record(SERVICE, RData::PTR(Name::new_unchecked(&instance).into())));
    packet.additional_records.extend(own_records.map(|record| record.with_cache_flush(true)));
    encode(&packet)
}

fn record<'a>(name: &'a str, data: RData<'a>) -> ResourceRecord<'a> {
    ResourceRecord::new(Name::new_unchecked(name), CLASS::IN, TTL, data)
}

fn encode(packet: &simple_dns::Packet<'_>) -> Option<Bytes> {
    packet.build_bytes_vec_with(WritingOptions::new().mdns(true)).ok().map(Bytes::from)
}

/// Decodes a packet. Returns `None` if it does not concern rhio.
///
/// # Errors
/// If the packet is truncated or malformed.
pub fn read(packet: Bytes) -> Result<Option<Packet>, DecodeError> {
    let options = ParsingOptions::new().mdns(true).with_budget(MAX_POINTERS);
    let packet = simple_dns::Packet::parse_with(&packet, options).map_err(|_| DecodeError::Invalid("DNS packet"))?;
    if !packet.has_flags(PacketFlag::RESPONSE) {
        return Ok(packet.questions.iter().any(asks_for_rhio).then_some(Packet::Question));
    }
    let mut response = Response::default();
    for record in packet.answers.iter().chain(&packet.name_servers).chain(&packet.additional_records) {
        response.add_record(&record.rdata);
    }
    Ok(response.neighbour().map(Packet::Here))
}

fn asks_for_rhio(question: &Question<'_>) -> bool {
    matches!(question.qtype, QTYPE::TYPE(TYPE::PTR) | QTYPE::ANY) && question.qname == Name::new_unchecked(SERVICE)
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
    fn add_record(&mut self, data: &RData<'_>) {
        match data {
            RData::A(record) => self.ips.push(IpAddr::V4(record.address.into())),
            RData::AAAA(record) => self.ips.push(IpAddr::V6(record.address.into())),
            RData::SRV(record) => self.port = Some(record.port),
            RData::TXT(record) => self.add_txt(record),
            _ => {}
        }
    }

    fn add_txt(&mut self, record: &TXT<'_>) {
        for attribute in record.iter_raw() {
            match attribute {
                (b"key", Some(key)) => self.key = std::str::from_utf8(key).ok().and_then(|key| key.parse().ok()),
                (b"network", Some(network)) => {
                    let mut hash = [0; 8];
                    self.network = hex::decode_to_slice(network, &mut hash).is_ok().then_some(hash);
                }
                _ => {}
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
        let packets = [question().unwrap(), answer(&node()).unwrap()];
        let lines: Vec<_> = packets.iter().map(hex::encode).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/nearby.txt").trim());
        let [question, answer] = packets.map(|packet| read(packet).unwrap());
        assert_eq!((question, answer), (Some(Packet::Question), Some(Packet::Here(node()))));
        assert_eq!(super::answer(&Neighbour { addresses: vec![], ..node() }), None);
    }

    /// A compressed query that asks for `name` several times.
    fn query(name: &str, times: usize) -> Bytes {
        let mut packet = simple_dns::Packet::new_query(0);
        packet.questions = vec![Question::new(Name::new_unchecked(name), QTYPE::ANY, CLASS::IN.into(), true); times];
        packet.build_bytes_vec_with(WritingOptions::new().mdns(true).compression(true)).unwrap().into()
    }

    #[test]
    fn packets_of_other_services_are_ignored() {
        assert_eq!(read(query("_ipp._tcp.local", 1)), Ok(None));
        // With compression pointers, as most responders write it.
        let mut printer = simple_dns::Packet::new_reply(0);
        printer.answers = vec![record("a.local", RData::A(Ipv4Addr::new(10, 0, 0, 1).into())); 2];
        assert_eq!(read(printer.build_bytes_vec_compressed().unwrap().into()), Ok(None));
    }

    #[test]
    fn compression_expands_a_packet_only_up_to_a_limit() {
        assert_eq!(read(query(SERVICE, 1 + MAX_POINTERS)), Ok(Some(Packet::Question)));
        assert!(read(query(SERVICE, 2 + MAX_POINTERS)).is_err());
    }

    #[test]
    fn queries_are_case_insensitive() {
        let query = question().unwrap().to_ascii_uppercase();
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
