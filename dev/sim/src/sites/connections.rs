//! The connection tables of all sites, with the daemon's limits. No connection ever closes.

use super::limits::{MAX_GUESTS, MAX_LINKS};

#[derive(Debug)]
pub(super) struct Connections {
    /// By dialling site, then by accepting site.
    dialled: Vec<Vec<bool>>,
    /// Connections of each site.
    pub(super) counts: Vec<usize>,
    guests: Vec<usize>,
    /// Connections that have no gossip stream yet.
    pub(super) new: Vec<(usize, usize)>,
}

impl Connections {
    pub(super) fn new(sites: usize) -> Self {
        let dialled = vec![vec![false; sites]; sites];
        Self { dialled, counts: vec![0; sites], guests: vec![0; sites], new: Vec::new() }
    }

    /// Whether either has dialled the other.
    pub(super) fn exists(&self, one: usize, other: usize) -> bool {
        self.dialled[one][other] || self.dialled[other][one]
    }

    /// Dials, unless `from` has done so before. Returns whether it has that connection.
    pub(super) fn dial(&mut self, from: usize, to: usize, is_guest: bool) -> bool {
        let has_room =
            self.counts[from].max(self.counts[to]) < MAX_LINKS && !(is_guest && self.guests[to] >= MAX_GUESTS);
        if !self.dialled[from][to] && has_room {
            self.dialled[from][to] = true;
            self.counts[from] += 1;
            self.counts[to] += 1;
            self.guests[to] += usize::from(is_guest);
            self.new.push((from, to));
        }
        self.dialled[from][to]
    }

    /// Uses a connection of either direction, or dials.
    pub(super) fn reach(&mut self, from: usize, to: usize, is_guest: bool) -> bool {
        self.exists(from, to) || self.dial(from, to, is_guest)
    }
}
