//! A router of the kind that homes and offices have: many addresses inside, one outside.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use super::packet::{self, Addressed};

/// How a router translates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// What is sent from one port inside has one port outside, whoever it goes to. Only those who were sent something may
    /// answer. Two nodes behind such routers can reach each other when both send first.
    Steady,
    /// Another port outside for everybody: two nodes behind such routers can't reach each other directly.
    Symmetric,
}

/// Where a packet came from inside; and for [`Nat::Symmetric`] where it goes to.
type Inside = (u8, SocketAddrV4, Option<SocketAddrV4>);

/// The table of one router.
#[derive(Debug)]
pub(super) struct Translation {
    kind: Nat,
    ports: HashMap<Inside, u16>,
    /// Who is inside behind a port, and who was sent something from there.
    insides: HashMap<(u8, u16), (SocketAddrV4, HashSet<SocketAddrV4>)>,
    next: u16,
}

impl Translation {
    pub(super) fn new(kind: Nat) -> Self {
        Self { kind, ports: HashMap::new(), insides: HashMap::new(), next: 40_000 }
    }

    /// Forgets everybody, as after a restart. Who sends again gets another port.
    pub(super) fn forget(&mut self) {
        self.ports.clear();
        self.insides.clear();
    }

    /// A packet on its way out gets a source that can be answered.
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

    /// A packet that arrives is sent on to whoever it answers. `false` when it answers nobody.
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
