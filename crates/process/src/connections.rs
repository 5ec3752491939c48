//! Limits a listener's open connections. At the limit, a new connection replaces the one that has been idle longest, so that
//! idle clients cannot keep probes and other clients waiting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// A connection is not evicted sooner, because its request may be in flight or unread.
const MIN_IDLE: Duration = Duration::from_millis(250);
/// How often eviction is retried while no connection has been idle for [`MIN_IDLE`].
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// The idle connections by the time since which they are idle, and by id.
type Idle = Mutex<BTreeMap<(Instant, u64), CancellationToken>>;

pub struct Listener {
    socket: TcpListener,
    permits: Arc<Semaphore>,
    idle: Arc<Idle>,
    next_id: u64,
}

impl Listener {
    /// Allows `limit` connections, but at most a third of the process's file descriptors: a process has up to two listeners,
    /// and needs the rest for its work.
    pub fn new(socket: TcpListener, limit: usize) -> Self {
        let share = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files / 3).ok());
        let limit = share.map_or(limit, |share| limit.min(share)).max(1);
        Self { socket, permits: Arc::new(Semaphore::new(limit)), idle: Arc::default(), next_id: 0 }
    }

    /// Waits for a connection and a slot for it. The connection starts idle.
    pub async fn accept(&mut self) -> (TcpStream, Slot) {
        let stream = loop {
            match self.socket.accept().await {
                Ok((stream, _)) => break stream,
                Err(error) => {
                    // Probably out of file descriptors, so some connection must end first.
                    debug!(%error, "failed to accept a connection");
                    self.evict();
                    sleep(RETRY_INTERVAL).await;
                }
            }
        };
        let permit = self.permit().await;
        self.next_id += 1;
        let slot = Slot(Arc::new(Connection {
            id: self.next_id,
            idle: Arc::clone(&self.idle),
            activity: Mutex::new(Activity { requests: 0, idle_since: Instant::now() }),
            evicted: CancellationToken::new(),
            _permit: permit,
        }));
        slot.0.set_idle(&mut slot.0.activity.lock());
        (stream, slot)
    }

    async fn permit(&self) -> OwnedSemaphorePermit {
        loop {
            if self.permits.available_permits() == 0 {
                self.evict();
            }
            if let Ok(Ok(permit)) = timeout(RETRY_INTERVAL, Arc::clone(&self.permits).acquire_owned()).await {
                return permit;
            }
        }
    }

    fn evict(&self) {
        let mut idle = self.idle.lock();
        if let Some(oldest) = idle.first_entry().filter(|oldest| oldest.key().0.elapsed() >= MIN_IDLE) {
            oldest.remove().cancel();
        }
    }
}

/// A connection's share of the limit. It is free again once every clone and every [`Busy`] is dropped.
#[derive(Clone)]
pub struct Slot(Arc<Connection>);

impl Slot {
    /// Runs the connection's work. Returns `None` if the connection is evicted first.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.0.evicted.cancelled() => None,
            output = work => Some(output),
        }
    }

    /// Protects the connection from eviction until the guard is dropped.
    pub fn busy(&self) -> Busy {
        let mut activity = self.0.activity.lock();
        activity.requests += 1;
        self.0.idle.lock().remove(&(activity.idle_since, self.0.id));
        Busy(Arc::clone(&self.0))
    }
}

/// A request in flight.
pub struct Busy(Arc<Connection>);

impl Drop for Busy {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.requests -= 1;
        if activity.requests == 0 {
            self.0.set_idle(&mut activity);
        }
    }
}

struct Connection {
    id: u64,
    idle: Arc<Idle>,
    activity: Mutex<Activity>,
    evicted: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

struct Activity {
    requests: usize,
    idle_since: Instant,
}

impl Connection {
    fn set_idle(&self, activity: &mut Activity) {
        activity.idle_since = Instant::now();
        self.idle.lock().insert((activity.idle_since, self.id), self.evicted.clone());
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.idle.lock().remove(&(self.activity.get_mut().idle_since, self.id));
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    async fn connect(listener: &mut Listener) -> Slot {
        let _client = TcpStream::connect(listener.socket.local_addr().unwrap()).await.unwrap();
        listener.accept().await.1
    }

    #[tokio::test]
    async fn the_longest_idle_connection_is_evicted_and_a_busy_one_is_not() {
        let mut listener = Listener::new(TcpListener::bind("127.0.0.1:0").await.unwrap(), 3);
        let busy = connect(&mut listener).await;
        let _request = busy.busy();
        let reused = connect(&mut listener).await;
        let before = Instant::now();
        let unused = connect(&mut listener).await;
        drop(reused.busy());
        let evicted = tokio::spawn(async move { unused.run(pending::<()>()).await });

        let newest = timeout(Duration::from_secs(10), connect(&mut listener)).await.unwrap();
        assert_eq!(evicted.await.unwrap(), None);
        assert!(before.elapsed() >= MIN_IDLE);
        assert!(!busy.0.evicted.is_cancelled() && !reused.0.evicted.is_cancelled());

        drop((reused, newest));
        assert!(listener.idle.lock().is_empty());
        assert_eq!(listener.permits.available_permits(), 2);
    }
}
