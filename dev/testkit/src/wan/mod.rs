//! An emulated internet. Each site is a network namespace, and a router between them applies loss, delay, NAT and
//! filtering, all adjustable at run time.
//!
//! Servers and rhios are started [at a site](crate::NatsOptions::at), and use the sites' addresses among themselves.
//! The test still reaches them at 127.0.0.1, where each port is forwarded to the same port at the site.

mod line;
mod nat;
mod offload;
mod packet;
mod router;
mod site;
mod space;

use std::sync::Arc;

use anyhow::Context as _;

pub use line::{Carried, Line};
pub use nat::Nat;
pub use site::Site;

use router::{Access, Network, Router};

/// The name of the thread that carries the packets, for measuring its CPU time.
pub const ROUTER_THREAD: &str = "wan";
/// The error text for missing prerequisites.
const NEEDS: &str = "the emulated internet needs network namespaces and /dev/net/tun: run as root, with unshare and ip";

/// Sites and the router between them.
#[derive(Debug)]
pub struct Wan {
    router: Arc<Router>,
    sites: Vec<Site>,
}

impl Wan {
    /// Creates up to 200 sites with perfect links between them.
    pub fn new(sites: usize) -> Self {
        Self::try_new(sites).unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// Fallible variant: returns the error instead of panicking.
    pub fn try_new(sites: usize) -> anyhow::Result<Self> {
        Self::start(sites, false)
    }

    /// Like `try_new`, for fast links. The interfaces have segmentation offload, as network cards do, so the router
    /// handles up to 64 KiB of packets at a time and needs far less CPU time.
    ///
    /// Such a batch is delayed, lost and counted as one packet. NAT and [`Line::largest`] do not work with it.
    pub fn try_with_offload(sites: usize) -> anyhow::Result<Self> {
        Self::start(sites, true)
    }

    fn start(sites: usize, has_offload: bool) -> anyhow::Result<Self> {
        let places: anyhow::Result<Vec<_>> = (0..sites).map(|number| site::Place::new(number, has_offload)).collect();
        let (places, devices): (Vec<_>, Vec<_>) = places.context(NEEDS)?.into_iter().unzip();
        let access = places.iter().map(|place| Access {
            address: place.address(),
            address_v6: place.address_v6(),
            block: None,
            has_udp: true,
            nat: None,
        });
        let lines = (0..sites * sites).map(|_| Default::default()).collect();
        let router = Arc::new(Router::start(Network { sites: access.collect(), lines }, devices, has_offload)?);
        let sites = places.into_iter().map(|place| Site::new(place, Arc::clone(&router))).collect();
        Ok(Self { router, sites })
    }

    /// One of the sites, counted from 0.
    pub fn site(&self, number: usize) -> &Site {
        &self.sites[number]
    }

    /// Sets every link, in both directions.
    pub fn set_all(&self, line: Line) {
        self.router.network().lines.iter_mut().for_each(|(now, _)| *now = line);
    }

    /// Changes the link between two sites, in both directions.
    pub fn set(&self, one: usize, other: usize, line: Line) {
        self.set_one_way(one, other, line);
        self.set_one_way(other, one, line);
    }

    /// Changes the link from one site to another.
    pub fn set_one_way(&self, from: usize, to: usize, line: Line) {
        self.router.network().line(from, to).0 = line;
    }

    /// Cuts or restores the link between two sites, and keeps its other properties. Cancels [`cut_after`](Self::cut_after).
    pub fn cut(&self, one: usize, other: usize, is_cut: bool) {
        self.router.network().cut(one, other, is_cut);
    }

    /// Restores the link between two sites, and cuts it in both directions once it has carried `bytes` more IP bytes
    /// from `from` to `to`. The packet that reaches the limit is the last one.
    pub fn cut_after(&self, from: usize, to: usize, bytes: u64) {
        let mut network = self.router.network();
        network.cut(from, to, false);
        let progress = &mut network.line(from, to).1;
        progress.cut_at = Some(progress.carried.bytes + bytes);
    }

    /// Whether the link from one site to another is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.router.network().line(from, to).0.is_cut
    }

    /// The traffic from one site to another so far.
    pub fn carried(&self, from: usize, to: usize) -> Carried {
        self.router.network().line(from, to).1.carried
    }
}

#[cfg(test)]
mod tests;
