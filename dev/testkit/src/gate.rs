//! A TCP proxy that can be closed, stalled or delayed.

use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Autotuning would let a stalled gate take up to 32 MiB from the target, depending on earlier traffic. A partition takes none.
const RECEIVE_BUFFER: u32 = 256 * 1024;

/// A TCP proxy on 127.0.0.1. While shut, it closes its connections and refuses new ones.
#[derive(Debug)]
pub struct Gate {
    port: u16,
    way: watch::Sender<Way>,
    /// Aborted on drop.
    _tasks: JoinSet<()>,
}

#[derive(Clone, Copy, Debug)]
struct Way {
    is_open: bool,
    /// The number of calls to `silence`.
    silenced: u64,
    drops_acks: bool,
    is_stalled: bool,
    reply_delay: Duration,
}

impl Gate {
    /// An open gate to `127.0.0.1:<port>`, where something may listen later.
    pub async fn to(target: u16) -> Self {
        Self::with_jitter(target, Duration::ZERO).await
    }

    /// The same, holding back one in eight reads from the target for a random time up to `jitter`. Each connection keeps its
    /// order, but replies on one overtake those on another.
    pub async fn with_jitter(target: u16, jitter: Duration) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("the kernel gives a port");
        let port = listener.local_addr().expect("a bound socket has an address").port();
        let (way, state) = watch::channel(Way {
            is_open: true,
            silenced: 0,
            drops_acks: false,
            is_stalled: false,
            reply_delay: Duration::ZERO,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(serve(listener, target, jitter, state));
        Self { port, way, _tasks: tasks }
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Lets nothing through from now on.
    pub fn shut(&self) {
        self.way.send_modify(|way| way.is_open = false);
    }

    /// Accepts connections again. Clients must reconnect.
    pub fn open(&self) {
        self.way.send_modify(|way| (way.is_open, way.is_stalled) = (true, false));
    }

    /// Delays all data and new connections until [`open`](Self::open), as a network partition does. Neither side sees an error.
    pub fn stall(&self) {
        self.way.send_modify(|way| way.is_stalled = true);
    }

    /// Blackholes the current connections without closing them, like a firewall that lost its state. New connections
    /// work.
    pub fn silence(&self) {
        self.way.send_modify(|way| way.silenced += 1);
    }

    /// Holds back each read from the target for this long.
    pub fn delay_replies(&self, delay: Duration) {
        self.way.send_modify(|way| way.reply_delay = delay);
    }

    /// Whether JetStream acknowledgements go to a subject without subscribers, so that they are lost without an error.
    pub fn drop_acks(&self, drops_acks: bool) {
        self.way.send_modify(|way| way.drops_acks = drops_acks);
    }
}

async fn serve(listener: TcpListener, target: u16, jitter: Duration, state: watch::Receiver<Way>) {
    let mut through = JoinSet::new();
    loop {
        let Ok((mut caller, _)) = listener.accept().await else { continue };
        while through.try_join_next().is_some() {}
        let mut state = state.clone();
        let way = *state.borrow_and_update();
        if way.is_open {
            through.spawn(async move {
                until_flowing(&state).await;
                let Ok(mut target) = connect(target).await else { return };
                tokio::select! {
                    _ = forward(&mut caller, &mut target, jitter, state.clone()) => return,
                    _ = state.wait_for(|now| !now.is_open || now.silenced != way.silenced) => {}
                }
                // Silenced: both ends stay open until the gate is shut or dropped.
                let _ = state.wait_for(|now| !now.is_open).await;
            });
        }
    }
}

async fn connect(target: u16) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.connect((Ipv4Addr::LOCALHOST, target).into()).await
}

/// Copies in both directions until both have ended, or one fails.
async fn forward(
    caller: &mut TcpStream,
    target: &mut TcpStream,
    jitter: Duration,
    way: watch::Receiver<Way>,
) -> std::io::Result<()> {
    caller.set_nodelay(true)?;
    target.set_nodelay(true)?;
    let ((mut from_caller, mut to_caller), (mut from_target, mut to_target)) = (caller.split(), target.split());
    let requests = async {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let len = from_caller.read(&mut buffer).await;
            until_flowing(&way).await;
            let len = len?;
            if len == 0 {
                return to_target.shutdown().await;
            }
            if way.borrow().drops_acks {
                misdirect_acks(&mut buffer[..len]);
            }
            to_target.write_all(&buffer[..len]).await?;
        }
    };
    let replies = async {
        let mut buffer = vec![0; 256 * 1024];
        loop {
            let len = from_target.read(&mut buffer).await;
            until_flowing(&way).await;
            let len = len?;
            if len == 0 {
                return to_caller.shutdown().await;
            }
            let delay = way.borrow().reply_delay;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            if !jitter.is_zero() && fastrand::u8(..8) == 0 {
                tokio::time::sleep(jitter.mul_f64(fastrand::f64())).await;
            }
            to_caller.write_all(&buffer[..len]).await?;
        }
    };
    tokio::try_join!(requests, replies).map(drop)
}

async fn until_flowing(way: &watch::Receiver<Way>) {
    let _ = way.clone().wait_for(|way| !way.is_stalled).await;
}

fn misdirect_acks(requests: &mut [u8]) {
    const ACK: &[u8] = b"PUB $JS.ACK.";
    while let Some(start) = requests.windows(ACK.len()).position(|window| window == ACK) {
        requests[start..start + ACK.len()].copy_from_slice(b"PUB nowhere.");
    }
}
