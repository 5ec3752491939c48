//! The subjects and socket options that make a replica's connections evictable.
//!
//! A standby floods these subjects. A frozen replica does not read the flood, so the server's write blocks and it
//! closes the connection.

use std::io;
use std::sync::Arc;

use tokio::net::TcpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The queue group whose members can be detected despite wildcard subscribers.
pub(crate) const GROUP: &[u8] = b"rhio";
/// Connections of a replica that receive the large flood. This bounds the NATS server's memory.
const LARGE_SLOTS: usize = 8;
/// The receive buffer of an evictable connection. The server's send buffer grows with it: on Linux with BBR, both together
/// hold about 360 KiB. Autotuning would let them outgrow the small flood.
const RECEIVE_BUFFER: u32 = 32 * 1024;
/// The server sizes its send buffer by the segment size: 2.5 MiB from the start on loopback.
#[cfg(target_os = "linux")]
const MAX_SEGMENT: u32 = 1460;

/// The subjects of one replica.
#[derive(Debug)]
pub(crate) struct ReplicaSubjects(String);

impl ReplicaSubjects {
    pub fn new(inbox_prefix: &str, replica_id: &str) -> Self {
        // Hashed, because the id of another replica is read from the state stream and need not be a valid token.
        let hash = blake3::hash(replica_id.as_bytes()).to_hex();
        Self(format!("{inbox_prefix}.rhio-replica.{}", &hash[..32]))
    }

    /// Has a member of [`GROUP`] for each evictable connection.
    pub fn presence(&self) -> &str {
        &self.0
    }

    /// Reaches every evictable connection.
    pub fn small_flood(&self) -> String {
        format!("{}.flood.small", self.0)
    }

    /// Reaches at most [`LARGE_SLOTS`] of them.
    pub fn large_flood(&self) -> String {
        format!("{}.flood.large", self.0)
    }

    /// Claimed by the standby that floods.
    pub fn evictor(&self) -> String {
        format!("{}.evictor", self.0)
    }
}

/// The replica that a client belongs to.
#[derive(Debug)]
pub(crate) struct Replica {
    subjects: ReplicaSubjects,
    large_slots: Arc<Semaphore>,
}

impl Replica {
    pub fn new(subjects: ReplicaSubjects) -> Self {
        Self { subjects, large_slots: Arc::new(Semaphore::new(LARGE_SLOTS)) }
    }

    pub fn presence(&self) -> &str {
        self.subjects.presence()
    }

    /// The flood subjects for one more connection, with its slot for the large flood if one is free.
    pub fn flood_filter(&self) -> (String, Option<OwnedSemaphorePermit>) {
        match Arc::clone(&self.large_slots).try_acquire_owned() {
            Ok(slot) => (format!("{}.flood.*", self.subjects.0), Some(slot)),
            Err(_) => (self.subjects.small_flood(), None),
        }
    }
}

/// Keeps the buffers between the server and a socket small, so that a small flood fills them.
pub(crate) fn limit_buffers(socket: &TcpSocket) -> io::Result<()> {
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(socket).set_tcp_mss(MAX_SEGMENT)?;
    Ok(())
}
