//! Network address translation.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use super::packet::{self, Addressed};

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
    /// By external port: the internal address, and the peers that it has contacted.
    insides: HashMap<(u8, u16), (SocketAddrV4, HashSet<SocketAddrV4>)>,
    next: u16,
}

impl Translation {
    pub(super) fn new(kind: Nat) -> Self {
        Self { kind, ports: HashMap::new(), insides: HashMap::new(), next: 40_000 }
    }

    /// Drops all mappings, as after a restart. New ones get other ports.
    pub(super) fn forget(&mut self) {
        self.ports.clear();
        self.insides.clear();
    }

    /// Rewrites the source of an outbound packet.
    pub(super) fn out(&mut self, bytes: &mut [u8], addressed: &Addressed, outside: Ipv4Addr) {
        let Addressed { protocol, from, to } = *addressed;
        let key = (protocol, from, (self.kind == Nat::Symmetric).then_some(to));
        let port = *self.ports.entry(key).or_insert_with(|| {
            self.next = self.next.checked_add(1).unwrap_or(40_000);
            self.next
        });
        self.insides.entry((protocol, port)).or_insert_with(|| (from, HashSet::new())).1.insert(to);
        packet::set_from(bytes, SocketAddrV4::new(outside, port));
    }

    /// Rewrites the destination of an inbound packet. `false` if no mapping admits it.
    pub(super) fn back(&self, bytes: &mut [u8], addressed: &Addressed) -> bool {
        match self.insides.get(&(addressed.protocol, addressed.to.port())) {
            Some((inside, asked)) if asked.contains(&addressed.from) => {
                packet::set_to(bytes, *inside);
                true
            }
            _ => false,
        }
    }
}
