//! The router between the sites: reads packets from each site's device, and delivers them when they are due.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tun_rs::SyncDevice;

use super::line::{Line, Progress};
use super::nat::Translation;
use super::packet::{self, UDP};
use super::{ROUTER_THREAD, offload};

/// Packets taken from one device before others have their turn.
const TURN: usize = 64;
/// The longest sleep, which also bounds the shutdown delay.
const NAP: Duration = Duration::from_millis(20);
/// With offload, a busy router wakes at this interval instead of for each packet, like a card that coalesces interrupts.
const TICK: Duration = Duration::from_micros(250);
/// The most that one read of a device returns.
const LARGEST: usize = offload::HEADER_LEN + (64 << 10);

/// The state that can change at run time.
#[derive(Debug)]
pub(super) struct Network {
    pub(super) sites: Vec<Access>,
    /// From each site to each: `from * sites + to`.
    pub(super) lines: Vec<(Line, Progress)>,
}

/// How a site is connected.
#[derive(Debug)]
pub(super) struct Access {
    /// The public address.
    pub(super) address: Ipv4Addr,
    /// The IPv6 address, which is never translated.
    pub(super) address_v6: Ipv6Addr,
    /// The prefix of an additional /24 block.
    pub(super) block: Option<[u8; 3]>,
    /// Whether UDP gets in and out.
    pub(super) has_udp: bool,
    pub(super) nat: Option<Translation>,
}

impl Access {
    fn has(&self, address: Ipv4Addr) -> bool {
        address == self.address || self.block.is_some_and(|block| address.octets().starts_with(&block))
    }
}

impl Network {
    pub(super) fn line(&mut self, from: usize, to: usize) -> &mut (Line, Progress) {
        let sites = self.sites.len();
        &mut self.lines[from * sites + to]
    }

    pub(super) fn cut(&mut self, one: usize, other: usize, is_cut: bool) {
        for (from, to) in [(one, other), (other, one)] {
            let (line, progress) = self.line(from, to);
            line.is_cut = is_cut;
            progress.cut_at = None;
        }
    }

    /// The destination site and arrival time of a packet that is sent now, and takes `wire_len` bytes on the link.
    fn pass(&mut self, from: usize, bytes: &mut [u8], wire_len: usize, random: &mut Rng) -> Option<(Instant, usize)> {
        let (protocol, to) = match packet::read_v6(bytes) {
            Some((protocol, target)) => {
                let to = self.sites.iter().position(|site| site.address_v6 == target)?;
                self.lets(protocol, from, to).then_some((protocol, to))?
            }
            None => self.send_out(from, bytes)?,
        };
        let (line, progress) = self.line(from, to);
        let due = progress.pass(line, wire_len, Instant::now(), random)?;
        if protocol == UDP {
            progress.carried.udp_bytes += wire_len as u64;
        }
        if progress.cut_at.is_some_and(|limit| progress.carried.bytes >= limit) {
            self.cut(from, to, true);
        }
        Some((due, to))
    }

    fn lets(&self, protocol: u8, from: usize, to: usize) -> bool {
        protocol != UDP || (self.sites[from].has_udp && self.sites[to].has_udp)
    }

    /// Applies the site's NAT to an outbound IPv4 packet, and returns its protocol and destination.
    fn send_out(&mut self, from: usize, bytes: &mut [u8]) -> Option<(u8, usize)> {
        let addressed = packet::read(bytes)?;
        let to = self.sites.iter().position(|site| site.has(*addressed.to.ip()))?;
        if !self.lets(addressed.protocol, from, to) {
            return None;
        }
        let (outside, is_own) = (self.sites[from].address, self.sites[from].has(*addressed.from.ip()));
        match &mut self.sites[from].nat {
            Some(nat) => nat.out(bytes, &addressed, outside),
            // The packet was sent before the site changed its address.
            None if !is_own => return None,
            None => {}
        }
        Some((addressed.protocol, to))
    }

    /// Whether a packet that has arrived is let in.
    fn admits(&self, to: usize, bytes: &mut [u8]) -> bool {
        if let Some((_, target)) = packet::read_v6(bytes) {
            return self.sites[to].address_v6 == target;
        }
        let Some(addressed) = packet::read(bytes) else { return false };
        match &self.sites[to].nat {
            Some(nat) => nat.back(bytes, &addressed),
            None => self.sites[to].has(*addressed.to.ip()),
        }
    }
}

/// A running router. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Router {
    network: Arc<Mutex<Network>>,
    ends: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

/// A packet in flight: due time, a counter that orders equal times, destination site, and bytes.
type UnderWay = Reverse<(Instant, u64, usize, Vec<u8>)>;

impl Router {
    /// Starts routing between these devices, one per site.
    pub(super) fn start(network: Network, devices: Vec<SyncDevice>, has_offload: bool) -> std::io::Result<Self> {
        let (network, ends) = (Arc::new(Mutex::new(network)), Arc::new(AtomicBool::new(false)));
        let work = Work {
            network: Arc::clone(&network),
            devices,
            header_len: if has_offload { offload::HEADER_LEN } else { 0 },
            read_buffer: vec![0; LARGEST],
            under_way: BinaryHeap::new(),
            free: Vec::new(),
        };
        let told = Arc::clone(&ends);
        let thread = std::thread::Builder::new().name(ROUTER_THREAD.to_owned()).spawn(move || work.run(&told))?;
        Ok(Self { network, ends, thread: Some(thread) })
    }

    pub(super) fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock()
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Work {
    network: Arc<Mutex<Network>>,
    devices: Vec<SyncDevice>,
    /// The bytes before each packet that describe its offload; 0 without offload.
    header_len: usize,
    read_buffer: Vec<u8>,
    under_way: BinaryHeap<UnderWay>,
    /// Buffers to use again.
    free: Vec<Vec<u8>>,
}

impl Work {
    fn run(mut self, ends: &AtomicBool) {
        let mut random = Rng::new();
        let mut count = 0;
        while !ends.load(Ordering::Relaxed) {
            let taken = self.take(&mut random, &mut count);
            self.deliver();
            if !taken {
                self.rest();
            }
        }
    }

    /// Reads packets from the sites. Returns whether there were any.
    fn take(&mut self, random: &mut Rng, count: &mut u64) -> bool {
        let mut network = self.network.lock();
        let mut taken = false;
        for (from, device) in self.devices.iter().enumerate() {
            for _ in 0..TURN {
                // Fails when there is nothing, and when the device is gone with its namespace.
                let Ok(length) = device.recv(&mut self.read_buffer) else { break };
                taken = true;
                let (header, packet) = self.read_buffer[..length].split_at_mut(self.header_len);
                let wire_len = offload::wire_len(header, packet).unwrap_or(packet.len());
                let Some((due, to)) = network.pass(from, packet, wire_len, random) else { continue };
                let mut buffer = self.free.pop().unwrap_or_default();
                buffer.clear();
                buffer.extend_from_slice(&self.read_buffer[..length]);
                *count += 1;
                self.under_way.push(Reverse((due, *count, to, buffer)));
            }
        }
        taken
    }

    fn deliver(&mut self) {
        let now = Instant::now();
        while self.under_way.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            let Some(Reverse((_, _, to, mut bytes))) = self.under_way.pop() else { return };
            let admitted = self.network.lock().admits(to, &mut bytes[self.header_len..]);
            if admitted {
                // A site whose interface is down gets nothing.
                let _ = self.devices[to].send(&bytes);
            }
            self.free.push(bytes);
        }
    }

    /// Sleeps until a site sends something, or something is due.
    fn rest(&self) {
        if self.header_len > 0 && !self.under_way.is_empty() {
            return std::thread::sleep(TICK);
        }
        let due = self.under_way.peek().map(|Reverse((due, ..))| due.saturating_duration_since(Instant::now()));
        let nap = due.map_or(NAP, |due| due.min(NAP));
        let nap = Timespec { tv_sec: 0, tv_nsec: nap.subsec_nanos().into() };
        let mut devices: Vec<_> = self.devices.iter().map(|device| PollFd::new(device, PollFlags::IN)).collect();
        let _ = poll(&mut devices, Some(&nap));
    }
}
