//! One site of the emulated internet.

use std::collections::HashSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tun_rs::{DeviceBuilder, SyncDevice};

use super::nat::{Nat, Translation};
use super::router::Router;
use super::space::Space;

/// The device's queue length, large enough that the only losses are the configured ones.
const WAITING: u32 = 20_000;
/// The single address behind a NAT.
const INSIDE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

/// A namespace with an interface and an address.
#[derive(Debug)]
pub(super) struct Place {
    space: Space,
    number: u8,
    /// Counts address changes. 198.18.0.0/15 is reserved for benchmarks.
    moves: Mutex<u8>,
}

impl Place {
    /// Creates the namespace, and returns it with the router's end of its interface.
    pub(super) fn new(number: usize, has_offload: bool) -> anyhow::Result<(Self, SyncDevice)> {
        let number = u8::try_from(number + 1).context("too many sites")?;
        let place = Self { space: Space::new()?, number, moves: Mutex::new(0) };
        let open = || -> io::Result<SyncDevice> {
            let device = DeviceBuilder::new().name("wan0").offload(has_offload).build_sync()?;
            device.set_nonblocking(true)?;
            Ok(device)
        };
        let device = place.space.inside(open)?.context("cannot open /dev/net/tun")?;
        place.space.ip("link set lo up")?;
        place.space.ip(&format!("link set wan0 txqueuelen {WAITING} mtu 1500 up"))?;
        place.settle(place.address())?;
        Ok((place, device))
    }

    pub(super) fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, *self.moves.lock(), self.number)
    }

    /// 2001:2::/48 is reserved for benchmarks too.
    pub(super) fn address_v6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, self.number.into())
    }

    /// Gives the interface this address, and no other.
    fn settle(&self, address: Ipv4Addr) -> anyhow::Result<()> {
        self.space.ip("-4 addr flush dev wan0")?;
        self.space.ip(&format!("addr add {address}/32 dev wan0"))?;
        self.space.ip("route replace default dev wan0")
    }
}

/// One site of the emulated internet. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Site {
    place: Arc<Place>,
    router: Arc<Router>,
    doors: Arc<Doors>,
}

impl Site {
    pub(super) fn new(place: Place, router: Arc<Router>) -> Self {
        Self { place: Arc::new(place), router, doors: Arc::default() }
    }

    fn index(&self) -> usize {
        usize::from(self.place.number) - 1
    }

    /// Where other sites reach it.
    pub fn address(&self) -> Ipv4Addr {
        self.place.address()
    }

    /// From now on it has an IPv6 address, which this returns, and no other.
    pub fn take_v6(&self) -> Ipv6Addr {
        self.place.space.ip("-4 addr flush dev wan0").unwrap_or_else(|e| panic!("{e:#}"));
        self.add_v6()
    }

    /// Gives it an IPv6 address too, and returns that.
    pub fn add_v6(&self) -> Ipv6Addr {
        let address = self.place.address_v6();
        let steps = [&format!("addr add {address}/128 dev wan0 nodad"), "-6 route replace default dev wan0"];
        steps.iter().for_each(|step| self.place.space.ip(step).unwrap_or_else(|e| panic!("{e:#}")));
        address
    }

    /// Changes its address, like a roaming laptop. Behind a NAT, the NAT's address changes.
    pub fn move_away(&self) {
        *self.place.moves.lock() += 1;
        let address = self.address();
        let mut network = self.router.network();
        let access = &mut network.sites[self.index()];
        access.address = address;
        match &mut access.nat {
            Some(nat) => nat.forget(),
            None => {
                drop(network);
                self.place.settle(address).unwrap_or_else(|e| panic!("{e:#}"));
            }
        }
    }

    /// Gives it 256 more addresses, which sockets there can be bound to. Returns the first; the others follow it.
    pub fn add_addresses(&self) -> Ipv4Addr {
        let block = [198, 19, self.place.number];
        let first = Ipv4Addr::new(block[0], block[1], block[2], 0);
        self.place.space.ip(&format!("route add local {first}/24 dev lo")).unwrap_or_else(|e| panic!("{e:#}"));
        self.router.network().sites[self.index()].block = Some(block);
        first
    }

    /// Adds or removes a NAT.
    pub fn set_nat(&self, nat: Option<Nat>) {
        self.router.network().sites[self.index()].nat = nat.map(Translation::new);
        let address = if nat.is_some() { INSIDE } else { self.address() };
        self.place.settle(address).unwrap_or_else(|e| panic!("{e:#}"));
    }

    /// Lets the NAT's UDP mappings expire this long after their last outbound packet. Panics without a NAT.
    pub fn set_nat_timeout(&self, timeout: Duration) {
        self.router.network().sites[self.index()].nat.as_mut().expect("a site behind a NAT").udp_timeout = timeout;
    }

    /// Drops the NAT's mappings, so that every flow gets a new external port.
    pub fn rebind(&self) {
        if let Some(nat) = &mut self.router.network().sites[self.index()].nat {
            nat.forget();
        }
    }

    /// Lets UDP in and out, or neither.
    pub fn set_udp(&self, has_udp: bool) {
        self.router.network().sites[self.index()].has_udp = has_udp;
    }

    /// Sets the interface's MTU. Unlike [`Line::largest`](super::Line), the kernel knows this limit.
    pub fn set_mtu(&self, bytes: u16) {
        self.place.space.ip(&format!("link set wan0 mtu {bytes}")).unwrap_or_else(|e| panic!("{e:#}"));
    }

    /// Forwards this port of the site to `127.0.0.1:<port>` on the host. Needs a runtime.
    pub fn open_window(&self, port: u16) -> io::Result<()> {
        let listener = self.inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))?;
        listener.set_nonblocking(true)?;
        // A socket stays in the namespace that opened it: the listener in the site's, the upstream in the host's.
        tokio::spawn(carry(listener, port));
        Ok(())
    }

    /// Starts a process there.
    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        self.place.space.inside(|| command.spawn())?
    }

    /// Runs a closure in the site's namespace, so that its sockets belong to the site.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.place.space.inside(work).unwrap_or_else(|e| panic!("cannot enter a namespace: {e}"))
    }

    /// Forwards `127.0.0.1:<port>` on the host to the same address at the site.
    pub(crate) fn open_door(&self, port: u16) -> anyhow::Result<()> {
        self.doors.open(&self.place, port).with_context(|| format!("no way to port {port} of a site"))
    }
}

/// Connections from outside to servers of a site.
#[derive(Debug, Default)]
struct Doors(Mutex<Option<Porter>>);

/// A forwarding thread in the namespace. It stops on drop.
#[derive(Debug)]
struct Porter {
    runtime: Handle,
    ports: HashSet<u16>,
    _ends: oneshot::Sender<()>,
}

impl Doors {
    fn open(&self, place: &Arc<Place>, port: u16) -> anyhow::Result<()> {
        let mut porter = self.0.lock();
        let porter = match &mut *porter {
            Some(porter) => porter,
            none => none.insert(Porter::start(Arc::clone(place))?),
        };
        if porter.ports.insert(port) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
            listener.set_nonblocking(true)?;
            porter.runtime.spawn(carry(listener, port));
        }
        Ok(())
    }
}

impl Porter {
    fn start(place: Arc<Place>) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (ends, ended) = oneshot::channel::<()>();
        std::thread::Builder::new().name("wan-doors".to_owned()).spawn(move || {
            if place.space.enter().is_ok() {
                drop(place);
                let _ = runtime.block_on(ended);
            }
        })?;
        Ok(Self { runtime: handle, ports: HashSet::new(), _ends: ends })
    }
}

/// Forwards a listener's connections to the same port in the current thread's namespace.
async fn carry(listener: TcpListener, port: u16) {
    let Ok(listener) = tokio::net::TcpListener::from_std(listener) else { return };
    loop {
        let Ok((mut outside, _)) = listener.accept().await else { continue };
        tokio::spawn(async move {
            // Nothing is listening, so the caller's connection is closed.
            let Ok(mut inside) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else { return };
            let _ = (outside.set_nodelay(true), inside.set_nodelay(true));
            let _ = tokio::io::copy_bidirectional_with_sizes(&mut outside, &mut inside, 1 << 16, 1 << 16).await;
        });
    }
}
