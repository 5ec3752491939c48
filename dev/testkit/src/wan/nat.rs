//! Network address translation.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use super::packet::{self, Addressed, UDP};

/// The NAT's mapping behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// Endpoint-independent mapping that admits only replies from contacted peers. Hole punching works between two such
    /// NATs.
    Steady,
    /// A separate external port per destination. Two nodes behind such NATs cannot connect directly.
    Symmetric,
}

/// A packet's internal source and, for [`Nat::Symmetric`], its destination.
type Inside = (u8, SocketAddrV4, Option<SocketAddrV4>);

/// The mapping table of one NAT.
#[derive(Debug)]
pub(super) struct Translation {
    kind: Nat,
    ports: HashMap<Inside, u16>,
    /// By external port: the internal address, and when it last sent to each peer.
    insides: HashMap<(u8, u16), (SocketAddrV4, HashMap<SocketAddrV4, Instant>)>,
    next: u16,
    /// A UDP mapping expires this long after its last outbound packet.
    pub(super) udp_timeout: Duration,
}

impl Translation {
    pub(super) fn new(kind: Nat) -> Self {
        Self { kind, ports: HashMap::new(), insides: HashMap::new(), next: 40_000, udp_timeout: Duration::MAX }
    }

    /// Drops all mappings, as after a restart. New ones get other ports.
    pub(super) fn forget(&mut self) {
        self.ports.clear();
        self.insides.clear();
    }

    fn is_live(&self, protocol: u8, last_sent: Instant) -> bool {
        protocol != UDP || last_sent.elapsed() < self.udp_timeout
    }

    /// Rewrites the source of an outbound packet.
    pub(super) fn out(&mut self, bytes: &mut [u8], addressed: &Addressed, outside: Ipv4Addr) {
        let Addressed { protocol, from, to } = *addressed;
        let key = (protocol, from, (self.kind == Nat::Symmetric).then_some(to));
        if let Some(&port) = self.ports.get(&key)
            && let Some((_, asked)) = self.insides.get(&(protocol, port))
            && !asked.values().any(|sent| self.is_live(protocol, *sent))
        {
            self.ports.remove(&key);
            self.insides.remove(&(protocol, port));
        }
        let port = *self.ports.entry(key).or_insert_with(|| {
            self.next = self.next.checked_add(1).unwrap_or(40_000);
            self.next
        });
        self.insides.entry((protocol, port)).or_insert_with(|| (from, HashMap::new())).1.insert(to, Instant::now());
        packet::set_from(bytes, SocketAddrV4::new(outside, port));
    }

    /// Rewrites the destination of an inbound packet. `false` if no mapping admits it.
    pub(super) fn back(&self, bytes: &mut [u8], addressed: &Addressed) -> bool {
        match self.insides.get(&(addressed.protocol, addressed.to.port())) {
            Some((inside, asked))
                if asked.get(&addressed.from).is_some_and(|sent| self.is_live(addressed.protocol, *sent)) =>
            {
                packet::set_to(bytes, *inside);
                true
            }
            _ => false,
        }
    }
}
