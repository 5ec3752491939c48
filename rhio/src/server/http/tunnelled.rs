//! The leader's end of the tunnel, which carries HTTP requests from standbys and the CLI over NATS. A caller probes for a
//! ticket, which prevents replays, and opens a link with it: a byte stream over two subjects, for one HTTP exchange.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use p2panda_core::SigningKey;
use rhio_nats::client::{Client, Subscription};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{connection, routes};
use crate::server::access::Access;
use crate::server::class::Class;
use crate::server::command::GRACE;
use crate::server::tunnel::flow::{Frame, WINDOW};
use crate::server::tunnel::link::{Link, Outbound, pipe};
use crate::server::tunnel::tickets::Tickets;
use crate::server::tunnel::wire::{Cipher, Message, leader_subject, reply_subject};
use crate::status::overview::Overview;

/// Frames that wait for one link: a full window, and acknowledgements.
const MAX_QUEUED: usize = 4 * WINDOW as usize;
/// How long aborted links may take to notify their callers.
const RESET_TIMEOUT: Duration = Duration::from_millis(100);

/// Links of one class. For transfers and long polls the routes have lower limits, and explain their refusal.
fn max_links(class: Class) -> usize {
    match class {
        Class::Read => 32,
        Class::Command | Class::LongPoll => 64,
        Class::Transfer => 160,
        Class::Collection => 256,
    }
}

/// An open link.
struct Entry {
    class: Class,
    next_seq: u64,
    frames: mpsc::Sender<(Frame, Bytes)>,
}

struct Server {
    overview: Arc<Overview>,
    client: Client,
    cipher: Arc<Cipher>,
    routes: Router,
    subject: String,
    tickets: Tickets,
    started: Instant,
    links: HashMap<u128, Entry>,
    tasks: JoinSet<u128>,
    stop: CancellationToken,
    abort: CancellationToken,
}

pub async fn serve(overview: Arc<Overview>, client: Client, key: SigningKey, stop: CancellationToken) {
    let subject = leader_subject(client.inbox_prefix(), &key);
    let mut messages = match stop.run_until_cancelled(client.subscribe(&subject)).await {
        None => return,
        Some(Ok(messages)) => messages,
        Some(Err(error)) => {
            return warn!(
                code = "forwarding_unavailable",
                %error,
                "failed to subscribe to API requests over NATS; use the leader's HTTP port, and check nats.inbox_prefix"
            );
        }
    };
    let mut server = Server {
        routes: routes::local_router(Arc::clone(&overview)),
        overview,
        client,
        cipher: Arc::new(Cipher::new(&key)),
        subject,
        tickets: Tickets::new(fastrand::u128(..)),
        started: Instant::now(),
        links: HashMap::new(),
        tasks: JoinSet::new(),
        stop: stop.clone(),
        abort: CancellationToken::new(),
    };
    let grace_expired = async {
        stop.cancelled().await;
        sleep(GRACE).await;
    };
    tokio::select! {
        () = server.run(&mut messages) => {}
        () = grace_expired => {}
    }
    server.abort.cancel();
    let _ = timeout(RESET_TIMEOUT, server.tasks.join_all()).await;
}

impl Server {
    /// Returns once it is stopped and no link is open.
    async fn run(&mut self, messages: &mut Subscription) {
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => ended.into_iter().for_each(|id| _ = self.links.remove(&id)),
                () = self.stop.cancelled(), if self.links.is_empty() => return,
                message = messages.next() => {
                    let Some(message) = message else { return };
                    if let Some(((id, message), data)) = self.cipher.open(&self.subject, &message.payload) {
                        self.dispatch(id, message, data).await;
                    }
                }
            }
        }
    }

    fn is_accepting(&self) -> bool {
        self.overview.is_active() && !self.stop.is_cancelled()
    }

    async fn dispatch(&mut self, id: u128, message: Message, data: Bytes) {
        let reply = match message {
            Message::Probe { replica } => {
                let is_meant = replica.is_none_or(|replica| replica == self.overview.role.get().replica_id);
                (is_meant && self.is_accepting()).then(|| Message::Ticket(self.tickets.issue(self.started.elapsed())))
            }
            Message::Open { ticket, access, class } => {
                if !self.tickets.admit(id, ticket, class, self.started.elapsed()) {
                    return debug!("ignored a replayed or expired API request over NATS");
                }
                (!self.open(id, access, class)).then_some(Message::Refused)
            }
            Message::Frame(frame) => {
                // Replays must not fill the queue. The link notices a frame that a full queue drops.
                if let Some(link) = self.links.get_mut(&id).filter(|link| frame.seq >= link.next_seq) {
                    link.next_seq = frame.seq + 1;
                    let _ = link.frames.try_send((frame, data));
                }
                None
            }
            Message::Ticket(_) | Message::Accepted | Message::Refused => None,
        };
        if let Some(reply) = reply {
            // The caller retries or times out.
            let _ = self.outbound(id).send(reply, &[]).await;
        }
    }

    fn outbound(&self, id: u128) -> Outbound {
        let subject = reply_subject(self.client.inbox_prefix(), id);
        Outbound { client: self.client.clone(), cipher: Arc::clone(&self.cipher), subject, id }
    }

    /// Returns whether the link is accepted.
    fn open(&mut self, id: u128, access: Access, class: Class) -> bool {
        let open = self.links.values().filter(|link| link.class == class).count();
        if open >= max_links(class) || !self.is_accepting() {
            return false;
        }
        let (frames, queue) = mpsc::channel(MAX_QUEUED);
        self.links.insert(id, Entry { class, next_seq: 0, frames });
        let exchange = exchange(self.outbound(id), queue, self.routes.clone(), access, self.abort.clone());
        self.tasks.spawn(async move {
            exchange.await;
            id
        });
        true
    }
}

/// Serves one request on a new link.
async fn exchange(
    outbound: Outbound,
    mut queue: mpsc::Receiver<(Frame, Bytes)>,
    routes: Router,
    access: Access,
    abort: CancellationToken,
) {
    if outbound.send(Message::Accepted, &[]).await.is_err() {
        return;
    }
    let (local, mut remote) = pipe();
    let mut link = Link::new(outbound);
    let frames = stream::poll_fn(|context| queue.poll_recv(context));
    let respond = async {
        connection::serve_tunnelled(local, routes, access).await;
        // The caller has this long to take the rest of the response.
        sleep(connection::IDLE_TIMEOUT).await;
    };
    tokio::select! {
        outcome = link.run(&mut remote, frames, &|| true) => if let Err(error) = outcome {
            debug!(%error, "an API request over NATS ended early");
        },
        () = respond => {}
        () = abort.cancelled() => {}
    }
    link.reset().await;
}
