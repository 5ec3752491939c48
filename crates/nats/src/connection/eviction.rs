//! The subjects and socket options that let a standby process make NATS close the connections of a frozen leader.
//!
//! An instance's *evictable* connections subscribe to subjects of its own, to which a standby publishes a *flood* of
//! filler. A frozen process does not read it, so the server's write blocks and the server closes the connection.
//! `replica` here means an instance, and not a copy of a stream.

use std::io;
use std::sync::Arc;

use tokio::net::TcpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Evictable connections join this queue group. Unlike plain subscribers, its members can be detected despite wildcard
/// subscribers.
pub(crate) const GROUP: &[u8] = b"rhio";
/// Connections of an instance that receive the large flood. This bounds the NATS server's memory.
const LARGE_SLOTS: usize = 8;
/// The receive buffer of an evictable connection. The server's send buffer grows with it: on Linux with BBR, both
/// together hold about 360 KiB. Autotuning would let them outgrow the small flood.
const RECEIVE_BUFFER: u32 = 32 * 1024;
/// The server sizes its send buffer by the segment size: 2.5 MiB from the start on loopback.
#[cfg(target_os = "linux")]
const MAX_SEGMENT: u32 = 1460;

#[derive(Debug)]
pub(crate) struct InstanceSubjects {
    /// Has a member of [`GROUP`] for each evictable connection.
    pub presence: String,
    /// Reaches every evictable connection, with enough filler to block a direct one.
    pub small_flood: String,
    /// Reaches at most [`LARGE_SLOTS`] of them, with enough filler to fill the buffers of most proxies too.
    pub large_flood: String,
    /// The standby that floods holds a lock on this subject, so that no other one floods too.
    pub evictor: String,
}

impl InstanceSubjects {
    pub fn new(inbox_prefix: &str, replica_id: &str) -> Self {
        // Hashed, because the id of another instance is read from the state stream and need not be a valid token.
        let hash = blake3::hash(replica_id.as_bytes()).to_hex();
        let presence = format!("{inbox_prefix}.rhio-replica.{}", &hash[..32]);
        Self {
            small_flood: format!("{presence}.flood.small"),
            large_flood: format!("{presence}.flood.large"),
            evictor: format!("{presence}.evictor"),
            presence,
        }
    }
}

/// The instance that a client belongs to.
#[derive(Debug)]
pub(crate) struct Instance {
    pub subjects: InstanceSubjects,
    large_slots: Arc<Semaphore>,
}

impl Instance {
    pub fn new(subjects: InstanceSubjects) -> Self {
        Self { subjects, large_slots: Arc::new(Semaphore::new(LARGE_SLOTS)) }
    }

    /// The flood subjects for one more connection, with its slot for the large flood if one is free.
    pub fn flood_filter(&self) -> (String, Option<OwnedSemaphorePermit>) {
        match Arc::clone(&self.large_slots).try_acquire_owned() {
            Ok(slot) => (format!("{}.flood.*", self.subjects.presence), Some(slot)),
            Err(_) => (self.subjects.small_flood.clone(), None),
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
