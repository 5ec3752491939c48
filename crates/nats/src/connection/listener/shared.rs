//! Serves all core NATS subscriptions of a client from one connection. A task owns the [`Listener`], reconnects it with
//! backoff, and passes each message to its subscription's bounded queue. A full queue drops messages, with a warning.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rhio_core::backoff::Backoff;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::{Interest, Listener, Role};
use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::parse::Message;
use crate::connection::raw::connect::ConnectError;
use crate::connection::raw::exchange::AskError;
use crate::connection::raw::{Lost, WriteError, WriteHalf};
use crate::connection::servers::Servers;

/// The backoff between attempts to connect. A connection that outlasts the maximum resets it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a reply, or the confirmation of a subscription, waits for the connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The handle of the task. It connects on first use, and closes when this is dropped.
#[derive(Debug)]
pub(crate) struct SharedListener {
    servers: Arc<Servers>,
    /// Messages that wait in one subscription before further ones are dropped.
    capacity: usize,
    last_sid: AtomicU64,
    task: OnceLock<Task>,
}

#[derive(Debug)]
struct Task {
    commands: mpsc::UnboundedSender<Command>,
    writer: watch::Receiver<Option<WriteHalf>>,
}

#[derive(Debug)]
enum Command {
    Subscribe {
        sid: u64,
        interest: Interest,
        queue: Queue,
    },
    Unsubscribe(u64),
    /// Completes when the server has read the preceding commands.
    Confirm(oneshot::Sender<()>),
    Reconnect,
}

#[derive(Clone, Debug)]
struct Queue {
    messages: mpsc::Sender<Message>,
    gaps: Arc<Notify>,
}

/// The messages of some subscriptions, which end when it is dropped.
#[derive(Debug)]
pub(crate) struct Messages {
    listener: Arc<SharedListener>,
    sids: Vec<u64>,
    pub receiver: mpsc::Receiver<Message>,
    /// Is signalled if messages may have been missed.
    pub gaps: Arc<Notify>,
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.sids.iter().for_each(|sid| self.listener.send(Command::Unsubscribe(*sid)));
    }
}

impl SharedListener {
    pub(crate) fn new(servers: Arc<Servers>, capacity: usize) -> Arc<Self> {
        Arc::new(Self { servers, capacity: capacity.max(1), last_sid: AtomicU64::default(), task: OnceLock::new() })
    }

    /// Starts connecting, unless that has been done.
    pub(crate) fn start(&self) {
        self.task();
    }

    fn task(&self) -> &Task {
        self.task.get_or_init(|| {
            let (commands, receiver) = mpsc::unbounded_channel();
            let (current, writer) = watch::channel(None);
            let listener = Listener::new(Arc::clone(&self.servers), Role::Service);
            tokio::spawn(Worker { listener, commands: receiver, current, queues: BTreeMap::new() }.run());
            Task { commands, writer }
        })
    }

    fn send(&self, command: Command) {
        // It fails only when the runtime shuts down.
        let _ = self.task().commands.send(command);
    }

    pub(crate) fn subscribe(self: &Arc<Self>, subjects: Vec<String>, group: Option<&'static str>) -> Messages {
        let (messages, receiver) = mpsc::channel(self.capacity);
        let queue = Queue { messages, gaps: Arc::default() };
        let subscribe = |subject| {
            let sid = self.last_sid.fetch_add(1, Ordering::Relaxed) + 1;
            self.send(Command::Subscribe { sid, interest: Interest { subject, group }, queue: queue.clone() });
            sid
        };
        let sids = subjects.into_iter().map(subscribe).collect();
        Messages { listener: Arc::clone(self), sids, receiver, gaps: queue.gaps }
    }

    /// Waits until the server has the subscriptions. Without a connection it gives up: they are sent with the next one.
    pub(crate) async fn confirm(&self) {
        let (sender, confirmed) = oneshot::channel();
        self.send(Command::Confirm(sender));
        let _ = timeout(CONNECTION_TIMEOUT, confirmed).await;
    }

    /// Reconnects, which restores subscriptions that the server has revoked.
    pub(crate) fn reconnect(&self) {
        if self.task.get().is_some() {
            self.send(Command::Reconnect);
        }
    }

    /// Sends a reply. It needs this connection, because `allow_responses` permits replies only on the one that received
    /// the request.
    pub(crate) async fn reply(&self, reply: &Publish<'_>) -> Result<(), WriteError> {
        let mut current = self.task().writer.clone();
        let send = async {
            let is_open =
                |writer: &Option<WriteHalf>| writer.as_ref().is_some_and(|writer| writer.close_reason().is_none());
            let writer = current.wait_for(is_open).await.ok().and_then(|writer| writer.clone());
            writer.ok_or(Lost::ClosedLocally)?.publish(reply).await
        };
        timeout(CONNECTION_TIMEOUT, send).await.map_err(|_| Lost::Closed)?
    }
}

struct Worker {
    listener: Listener,
    commands: mpsc::UnboundedReceiver<Command>,
    /// The latest connection, for replies.
    current: watch::Sender<Option<WriteHalf>>,
    /// By subscription id.
    queues: BTreeMap<u64, Queue>,
}

impl Worker {
    async fn run(mut self) {
        let mut backoff = BACKOFF.start();
        while !self.commands.is_closed() {
            let served = match self.listener.connect().await {
                Ok(writer) => {
                    let since = Instant::now();
                    let served = self.serve(writer).await;
                    self.listener.connection = None;
                    if since.elapsed() > BACKOFF.max {
                        backoff.reset();
                    }
                    served
                }
                Err(error) => Err(error),
            };
            if let Err(error) = served {
                self.log(&error);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn log(&self, error: &AskError) {
        match error {
            AskError::Connect(ConnectError::ConnectionLimit { .. }) => {
                if let Some(again) = self.listener.servers.throttle(&error.to_string()) {
                    warn!(
                        code = "nats_service_connection_limit",
                        %error,
                        again,
                        "cannot register the NATS service: connection or subscription limit reached; retrying"
                    );
                }
            }
            // The client's reconnecting connection already reports outages.
            AskError::Connect(_) => debug!(%error, "failed to connect the NATS service; retrying"),
            _ => debug!(%error, "NATS service connection closed; reconnecting"),
        }
    }

    async fn serve(&mut self, writer: WriteHalf) -> Result<(), AskError> {
        self.current.send_replace(Some(writer.clone()));
        if !self.queues.is_empty() {
            self.confirm(writer.clone(), None);
        }
        loop {
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(Command::Subscribe { sid, interest, queue }) => {
                        self.queues.insert(sid, queue);
                        let interest = self.listener.interests.entry(sid).or_insert(interest);
                        writer.subscribe_in(interest.subject.as_bytes(), interest.group.map(str::as_bytes), sid).await?;
                    }
                    Some(Command::Unsubscribe(sid)) => {
                        self.queues.remove(&sid);
                        self.listener.interests.remove(&sid);
                        writer.unsubscribe_now(sid);
                    }
                    Some(Command::Confirm(confirmed)) => self.confirm(writer.clone(), Some(confirmed)),
                    Some(Command::Reconnect) | None => return Ok(()),
                },
                received = self.listener.receive() => match received {
                    Ok(message) => self.deliver(message),
                    Err(AskError::Denied(denied)) => self.listener.servers.log_error(&denied.text),
                    Err(error) => return Err(error),
                },
            }
        }
    }

    /// Signals `confirmed` once the server has the subscriptions. If no caller is waiting for that, as after a
    /// reconnect, they have been missing while in use, which is a gap.
    fn confirm(&self, writer: WriteHalf, confirmed: Option<oneshot::Sender<()>>) {
        let gaps: Vec<_> = self.queues.values().map(|queue| Arc::clone(&queue.gaps)).collect();
        // The PONG follows messages, which `serve` has to read meanwhile.
        tokio::spawn(async move {
            if writer.round_trip().await.is_ok() && confirmed.is_none_or(|confirmed| confirmed.send(()).is_err()) {
                gaps.iter().for_each(|gaps| gaps.notify_one());
            }
        });
    }

    fn deliver(&self, message: Message) {
        let sid = message.sid();
        let Some(queue) = self.queues.get(&sid) else { return };
        let Err(mpsc::error::TrySendError::Full(_)) = queue.messages.try_send(message) else { return };
        queue.gaps.notify_one();
        if let Some(Interest { subject, .. }) = self.listener.interests.get(&sid)
            && let Some(again) = self.listener.servers.throttle(&format!("slow consumer on {subject}"))
        {
            warn!(
                code = "nats_slow_consumer",
                subject, again, "slow consumer: dropped messages of a NATS subscription; check this process's CPU load"
            );
        }
    }
}
