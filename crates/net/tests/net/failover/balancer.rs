//! A UDP load balancer that permanently pins each source address to a backend, like conntrack while packets flow.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Picks the backend of a new source from its address and its number. `None` drops its packets.
type Rule = Box<dyn Fn(SocketAddr, usize) -> Option<SocketAddr> + Send>;

struct State {
    rule: Rule,
    pinned: HashMap<SocketAddr, Option<(Arc<UdpSocket>, SocketAddr)>>,
}

pub struct Balancer {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    _stop: DropGuard,
}

impl Balancer {
    /// Delays each packet by `delay`. It has no backends yet.
    pub fn new(delay: Duration) -> Self {
        let front = socket();
        let address = front.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State { rule: Box::new(|_, _| None), pinned: HashMap::new() }));
        let stop = CancellationToken::new();
        tokio::spawn(stop.clone().run_until_cancelled_owned(run(front, Arc::clone(&state), delay, stop.clone())));
        Self { address, state, _stop: stop.drop_guard() }
    }

    /// Changes the rule for new sources.
    pub fn route(&self, rule: impl Fn(SocketAddr, usize) -> Option<SocketAddr> + Send + 'static) {
        self.state.lock().rule = Box::new(rule);
    }

    /// Spreads new sources over these backends.
    pub fn round_robin<const N: usize>(&self, backends: [Option<SocketAddr>; N]) {
        self.route(move |_, n| backends[n % N]);
    }

    pub fn sources(&self) -> Vec<SocketAddr> {
        self.state.lock().pinned.keys().copied().collect()
    }
}

fn socket() -> Arc<UdpSocket> {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    Arc::new(UdpSocket::from_std(socket).unwrap())
}

async fn run(front: Arc<UdpSocket>, state: Arc<Mutex<State>>, delay: Duration, stop: CancellationToken) {
    let mut buffer = [0; 2048];
    loop {
        let (len, source) = front.recv_from(&mut buffer).await.unwrap();
        let pinned = {
            let State { rule, pinned } = &mut *state.lock();
            let number = pinned.len();
            let pin = || {
                let (backend, back) = (rule(source, number)?, socket());
                let responses = respond(Arc::clone(&back), Arc::clone(&front), source, delay);
                tokio::spawn(stop.clone().run_until_cancelled_owned(responses));
                Some((back, backend))
            };
            pinned.entry(source).or_insert_with(pin).clone()
        };
        if let Some((back, backend)) = pinned {
            send(back, buffer[..len].to_vec(), backend, delay).await;
        }
    }
}

async fn respond(back: Arc<UdpSocket>, front: Arc<UdpSocket>, source: SocketAddr, delay: Duration) {
    let mut buffer = [0; 2048];
    while let Ok(len) = back.recv(&mut buffer).await {
        send(Arc::clone(&front), buffer[..len].to_vec(), source, delay).await;
    }
}

async fn send(from: Arc<UdpSocket>, packet: Vec<u8>, to: SocketAddr, delay: Duration) {
    if delay.is_zero() {
        let _ = from.send_to(&packet, to).await;
        return;
    }
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        let _ = from.send_to(&packet, to).await;
    });
}
