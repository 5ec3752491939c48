//! Parsing and rewriting of IP packet addresses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

/// A packet's source and destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Addressed {
    pub(super) protocol: u8,
    pub(super) from: SocketAddrV4,
    pub(super) to: SocketAddrV4,
}

/// Reads the addresses of a packet; ports are 0 where there are none. `None` unless it is a complete IPv4 packet.
pub(super) fn read(packet: &[u8]) -> Option<Addressed> {
    let ports = ports_at(packet)?;
    let address = |at: usize| <[u8; 4]>::try_from(packet.get(at..at + 4)?).ok().map(Ipv4Addr::from);
    let port = |at: Option<usize>| at.map_or(0, |at| word(packet, at));
    let protocol = packet[9];
    Some(Addressed {
        protocol,
        from: SocketAddrV4::new(address(12)?, port(ports)),
        to: SocketAddrV4::new(address(16)?, port(ports.map(|at| at + 2))),
    })
}

/// Reads the protocol and destination of an IPv6 packet. `None` unless it is complete.
pub(super) fn read_v6(packet: &[u8]) -> Option<(u8, Ipv6Addr)> {
    let header = packet.first_chunk::<40>().filter(|header| header[0] >> 4 == 6)?;
    Some((header[6], Ipv6Addr::from(<[u8; 16]>::try_from(&header[24..]).ok()?)))
}

/// Rewrites the source of a parsed packet.
pub(super) fn set_from(packet: &mut [u8], from: SocketAddrV4) {
    replace(packet, 12, 0, from);
}

/// Rewrites the destination of a parsed packet.
pub(super) fn set_to(packet: &mut [u8], to: SocketAddrV4) {
    replace(packet, 16, 2, to);
}

/// The offset of the ports, if the protocol has any. The outer `None` means that it is not IPv4.
fn ports_at(packet: &[u8]) -> Option<Option<usize>> {
    let first = *packet.first()?;
    let header = usize::from(first & 0xf) * 4;
    if first >> 4 != 4 || header < 20 || packet.len() < header {
        return None;
    }
    let has_ports = matches!(packet[9], TCP | UDP) && packet.len() >= header + 8;
    Some(has_ports.then_some(header))
}

fn word(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

/// Replaces an address and a port, and updates the checksums.
fn replace(packet: &mut [u8], address_at: usize, port_offset: usize, new: SocketAddrV4) {
    let ports = ports_at(packet).flatten();
    let [a, b, c, d] = new.ip().octets();
    let mut changes = vec![(address_at, u16::from_be_bytes([a, b])), (address_at + 2, u16::from_be_bytes([c, d]))];
    let of_header: Vec<_> = changes.iter().map(|(at, new)| (word(packet, *at), *new)).collect();
    changes.extend(ports.map(|at| (at + port_offset, new.port())));
    let of_all: Vec<_> = changes.iter().map(|(at, new)| (word(packet, *at), *new)).collect();
    for (at, new) in changes {
        packet[at..at + 2].copy_from_slice(&new.to_be_bytes());
    }
    adjust(packet, 10, &of_header);
    let Some(ports) = ports else { return };
    match packet[9] {
        TCP if packet.len() >= ports + 18 => adjust(packet, ports + 16, &of_all),
        // A UDP checksum of 0 means none.
        UDP if word(packet, ports + 6) != 0 => {
            adjust(packet, ports + 6, &of_all);
            if word(packet, ports + 6) == 0 {
                packet[ports + 6..ports + 8].fill(0xff);
            }
        }
        _ => {}
    }
}

/// Updates a one's complement checksum incrementally.
fn adjust(packet: &mut [u8], at: usize, changes: &[(u16, u16)]) {
    let mut sum = u32::from(!word(packet, at));
    for (old, new) in changes {
        sum += u32::from(!old) + u32::from(*new);
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    packet[at..at + 2].copy_from_slice(&(!(sum as u16)).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(parts: &[&[u8]]) -> u16 {
        let mut sum: u32 = parts.iter().flat_map(|part| part.chunks(2)).map(|pair| u32::from(word(pair, 0))).sum();
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        sum as u16
    }

    /// Whether the IP and UDP checksums are valid.
    fn is_whole(packet: &[u8]) -> bool {
        let length = u16::try_from(packet.len() - 20).expect("short").to_be_bytes();
        sum(&[&packet[..20]]) == 0xffff && sum(&[&packet[12..20], &[0, UDP], &length, &packet[20..]]) == 0xffff
    }

    #[test]
    fn rewriting_addresses_keeps_checksums_valid() {
        let mut packet = vec![0x45, 0, 0, 32, 0, 1, 0x40, 0, 64, UDP, 0, 0, 10, 0, 0, 2, 198, 18, 0, 1];
        packet.extend([0x23, 0x8e, 0x23, 0x8f, 0, 12, 0, 0, 1, 2, 3, 4]);
        let header = !sum(&[&packet[..20]]);
        packet[10..12].copy_from_slice(&header.to_be_bytes());
        let length = 12_u16.to_be_bytes();
        let body = !sum(&[&packet[12..20], &[0, UDP], &length, &packet[20..]]);
        packet[26..28].copy_from_slice(&body.to_be_bytes());
        assert!(is_whole(&packet));

        let (from, to) = ("198.18.0.2:40001".parse().expect("valid"), "10.9.8.7:1".parse().expect("valid"));
        set_from(&mut packet, from);
        set_to(&mut packet, to);
        assert!(is_whole(&packet), "{packet:?}");
        assert_eq!(read(&packet), Some(Addressed { protocol: UDP, from, to }));
    }

    #[test]
    fn invalid_packets_are_rejected() {
        for bytes in [&[][..], &[0x45; 19], &[0x65; 60], &[0x4f; 40]] {
            assert_eq!(read(bytes), None);
        }
        for bytes in [&[][..], &[0x65; 39], &[0x45; 60]] {
            assert_eq!(read_v6(bytes), None);
        }
    }
}
