//! Flows from site 0 to site 1 that send as fast as they can until they are dropped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_net::congestion::LibraryController;
use rhio_net::connection::Connection;
use rhio_net::endpoint::Network;
use rhio_net::priority::Priority;
use rhio_net::settings::Transport;
use testkit::wan::{Site, Wan};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::options::Sender;
use crate::stats::quantile;

const PORT: u16 = 9102;
static CHUNK: [u8; 64 << 10] = [0; 64 << 10];
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);

/// One kernel TCP connection.
pub struct Tcp {
    _tasks: JoinSet<std::io::Result<u64>>,
}

impl Tcp {
    pub async fn start(wan: &Wan, controller: &str) -> anyhow::Result<Self> {
        let (from, to) = (wan.site(0).inside(TcpSocket::new_v4)?, wan.site(1).inside(TcpSocket::new_v4)?);
        rustix::net::sockopt::set_tcp_congestion(&from, controller)
            .with_context(|| format!("the kernel lacks the TCP congestion control {controller}"))?;
        let address = SocketAddr::from((wan.site(1).address(), PORT));
        to.bind(address)?;
        let listener = to.listen(1)?;
        let (mut from, (mut to, _)) = tokio::try_join!(from.connect(address), listener.accept())?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { tokio::io::copy(&mut tokio::io::repeat(0), &mut from).await });
        tasks.spawn(async move { tokio::io::copy(&mut to, &mut tokio::io::sink()).await });
        Ok(Self { _tasks: tasks })
    }
}

/// A connection of `rhio-net`, with the daemon's transport settings and write scheduling: one bulk stream, and small urgent
/// messages beside it.
pub struct Bulk {
    received: Arc<Received>,
    ends: [End; 2],
}

#[derive(Default)]
struct Received {
    bytes: AtomicU64,
    /// Of each message, in milliseconds.
    latencies: Mutex<Vec<f64>>,
}

impl Bulk {
    pub async fn start(wan: &Wan, sender: Sender) -> anyhow::Result<Self> {
        let [from, to] = [1, 2].map(|seed| SigningKey::from_bytes(&[seed; 32]));
        let (peer, address) = (from.verifying_key().into(), SocketAddr::from((wan.site(0).address(), PORT)));
        let (epoch, received) = (Instant::now(), Arc::<Received>::default());
        let ((bound, is_bound), (connected, is_connected)) = (oneshot::channel(), oneshot::channel());
        // The receiver dials, because an accepted connection has a small receive window until it is admitted.
        let sending = End::spawn(wan.site(0), async move {
            let (network, mut accepted) =
                Network::bind_with_transport(&from, "bench", PORT, &Transport::default()).await?;
            match sender {
                Sender::Bbr3 => network.use_controller(LibraryController::Bbr3),
                Sender::Cubic => network.use_controller(LibraryController::Cubic),
                Sender::Own | Sender::Daemon => {}
            }
            let _ = bound.send(());
            send(&accepted.recv().await.context("no connection")?, epoch).await
        });
        is_bound.await.context("cannot bind the sender")?;
        let counters = Arc::clone(&received);
        let receiving = End::spawn(wan.site(1), async move {
            let (network, _accepted) = Network::bind_with_transport(&to, "bench", PORT, &Transport::default()).await?;
            let connection = network.dial(peer, &[address.into()]).await?;
            let _ = connected.send(());
            receive(&connection, epoch, &counters).await
        });
        is_connected.await.context("cannot connect")?;
        Ok(Self { received, ends: [sending, receiving] })
    }

    /// Bytes of the bulk stream so far.
    pub fn received(&self) -> u64 {
        self.received.bytes.load(Ordering::Relaxed)
    }

    pub fn reset_latency(&self) {
        self.received.latencies.lock().clear();
    }

    /// The median and 99th percentile of the messages' latency, if any arrived. Fails if the flow ended early.
    pub fn finish(mut self) -> anyhow::Result<Option<[f64; 2]>> {
        if let Some(error) = self.ends.iter_mut().find_map(|end| end.result.try_recv().ok()?.err()) {
            return Err(error);
        }
        let latencies = self.received.latencies.lock();
        Ok((!latencies.is_empty()).then(|| [0.5, 0.99].map(|q| quantile(&latencies, q))))
    }
}

async fn send(connection: &Connection, epoch: Instant) -> anyhow::Result<()> {
    let open = async || connection.open_bi().await.map_err(|ended| anyhow!("{ended:?}"));
    let ((mut bulk, _), (mut live, _)) = (open().await?, open().await?);
    live.set_priority(1)?;
    let lane = connection.schedule_response(Priority::History, u64::MAX);
    let flow = lane.flow("bulk");
    let bulk = async {
        loop {
            let len = lane.acquire(&flow, CHUNK.len()).await;
            bulk.write_chunk(Bytes::from_static(&CHUNK[..len])).await?;
        }
    };
    let live = async {
        loop {
            live.write_all(&epoch.elapsed().as_secs_f64().to_le_bytes()).await?;
            tokio::time::sleep(MESSAGE_INTERVAL).await;
        }
    };
    tokio::select! { result = bulk => result, result = live => result }
}

async fn receive(connection: &Connection, epoch: Instant, received: &Received) -> anyhow::Result<()> {
    let accept = async || connection.accept_bi().await.map_err(|ended| anyhow!("{ended:?}"));
    let ((_, mut bulk), (_, mut live)) = (accept().await?, accept().await?);
    let bulk = async {
        loop {
            let chunk = bulk.read_chunk(usize::MAX).await?.context("the stream ended")?;
            received.bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }
    };
    let live = async {
        loop {
            let mut sent = [0; 8];
            live.read_exact(&mut sent).await?;
            let latency = epoch.elapsed().as_secs_f64() - f64::from_le_bytes(sent);
            received.latencies.lock().push(latency * 1e3);
        }
    };
    tokio::select! { result = bulk => result, result = live => result }
}

/// A task on its own runtime at a site, so that every socket that it opens is the site's. It ends when this is dropped.
struct End {
    result: oneshot::Receiver<anyhow::Result<()>>,
}

impl End {
    fn spawn(site: &Site, task: impl Future<Output = anyhow::Result<()>> + Send + 'static) -> Self {
        let (mut done, result) = oneshot::channel();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            let result = runtime.block_on(async {
                tokio::select! { result = task => result, () = done.closed() => Ok(()) }
            });
            let _ = done.send(result);
        };
        // A thread inherits the namespace.
        site.inside(|| drop(std::thread::spawn(run)));
        Self { result }
    }
}
