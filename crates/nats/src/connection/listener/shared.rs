//! Subscriptions to subjects that anybody may publish to. They share one raw connection, which is made again when it is lost.
//!
//! async-nats can't carry them: a malformed header makes it drop its connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use rhio_core::backoff::Backoff;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::parse::Message;
use crate::connection::raw::connect::{ConnectError, Needs, connect_with};
use crate::connection::raw::{Incoming, Lost, ReadHalf, WriteError, WriteHalf};
use crate::connection::servers::Servers;

/// The backoff between attempts to connect. A connection that outlasts the maximum resets it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a reply, or the confirmation of a subscription, waits for the connection.
const WITHIN: Duration = Duration::from_secs(5);

/// The connection. It is made on first use, and closed when this is dropped.
#[derive(Debug)]
pub(crate) struct Inbound {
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
    Subscribe(u64, Interest),
    Unsubscribe(u64),
    /// Answered when the server has read the commands before it.
    Confirm(oneshot::Sender<()>),
    Reconnect,
}

#[derive(Debug)]
struct Interest {
    subject: String,
    group: Option<&'static str>,
    messages: mpsc::Sender<Message>,
}

/// The messages under some subjects, until it is dropped.
#[derive(Debug)]
pub(crate) struct Messages {
    inbound: Arc<Inbound>,
    sids: Vec<u64>,
    receiver: mpsc::Receiver<Message>,
}

impl Messages {
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>> {
        self.receiver.poll_recv(context)
    }

    /// Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        self.receiver.recv().await
    }
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.sids.iter().for_each(|sid| self.inbound.send(Command::Unsubscribe(*sid)));
    }
}

impl Inbound {
    pub(crate) fn new(servers: Arc<Servers>, capacity: usize) -> Arc<Self> {
        Arc::new(Self { servers, capacity: capacity.max(1), last_sid: AtomicU64::default(), task: OnceLock::new() })
    }

    /// Starts connecting, unless that has been done.
    pub(crate) fn start(&self) {
        self.task();
    }

    fn task(&self) -> &Task {
        self.task.get_or_init(|| {
            let ((commands, receiver), (current, writer)) = (mpsc::unbounded_channel(), watch::channel(None));
            let servers = Arc::clone(&self.servers);
            tokio::spawn(Worker { servers, commands: receiver, current, interests: BTreeMap::new() }.run());
            Task { commands, writer }
        })
    }

    fn send(&self, command: Command) {
        // It fails only when the runtime shuts down.
        let _ = self.task().commands.send(command);
    }

    /// Subscribes, in a queue group if one is given.
    pub(crate) fn subscribe(self: &Arc<Self>, subjects: Vec<String>, group: Option<&'static str>) -> Messages {
        let (messages, receiver) = mpsc::channel(self.capacity);
        let subscribe = |subject| {
            let sid = self.last_sid.fetch_add(1, Ordering::Relaxed) + 1;
            self.send(Command::Subscribe(sid, Interest { subject, group, messages: messages.clone() }));
            sid
        };
        Messages { inbound: Arc::clone(self), sids: subjects.into_iter().map(subscribe).collect(), receiver }
    }

    /// Waits until the server has the subscriptions. Without a connection it gives up: they are sent with the next one.
    pub(crate) async fn confirm(&self) {
        let (sender, confirmed) = oneshot::channel();
        self.send(Command::Confirm(sender));
        let _ = timeout(WITHIN, confirmed).await;
    }

    /// Makes the connection again, which brings back subscriptions that the server has revoked.
    pub(crate) fn reconnect(&self) {
        if self.task.get().is_some() {
            self.send(Command::Reconnect);
        }
    }

    /// Sends a reply. It takes this connection, because `allow_responses` grants replies to the one that got the request.
    pub(crate) async fn reply(&self, reply: &Publish<'_>) -> Result<(), WriteError> {
        let mut current = self.task().writer.clone();
        let send = async {
            let is_open = |writer: &Option<WriteHalf>| writer.as_ref().is_some_and(|writer| writer.why().is_none());
            let writer = current.wait_for(is_open).await.ok().and_then(|writer| writer.clone());
            writer.ok_or(Lost::GivenUp)?.publish(reply).await
        };
        timeout(WITHIN, send).await.map_err(|_| Lost::Closed)?
    }
}

struct Worker {
    servers: Arc<Servers>,
    commands: mpsc::UnboundedReceiver<Command>,
    current: watch::Sender<Option<WriteHalf>>,
    interests: BTreeMap<u64, Interest>,
}

impl Worker {
    async fn run(mut self) {
        let mut backoff = BACKOFF.start();
        while !self.commands.is_closed() {
            match connect_with(&self.servers, "service", Needs { small_buffers: true, ..Needs::default() }).await {
                Ok((writer, reader)) => {
                    let since = Instant::now();
                    if let Err(error) = self.serve(writer, reader).await {
                        debug!(%error, "NATS service connection closed; reconnecting");
                    }
                    if since.elapsed() > BACKOFF.max {
                        backoff.reset();
                    }
                }
                Err(error @ ConnectError::Crowded { .. }) => {
                    if let Some(again) = self.servers.due(&error.to_string()) {
                        warn!(
                            code = "nats_service_connection_limit",
                            %error,
                            again,
                            "cannot register the NATS service: connection or subscription limit reached; retrying"
                        );
                    }
                }
                // The client's own connection reports outages.
                Err(error) => debug!(%error, "failed to connect the NATS service; retrying"),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn serve(&mut self, writer: WriteHalf, mut reader: ReadHalf) -> Result<(), WriteError> {
        // A dead member of a queue group would swallow requests.
        writer.allow_eviction().await?;
        for (sid, interest) in &self.interests {
            subscribe(&writer, *sid, interest).await?;
        }
        self.current.send_replace(Some(writer.clone()));
        loop {
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(Command::Subscribe(sid, interest)) => {
                        subscribe(&writer, sid, self.interests.entry(sid).or_insert(interest)).await?;
                    }
                    Some(Command::Unsubscribe(sid)) => {
                        self.interests.remove(&sid);
                        writer.forget(sid);
                    }
                    Some(Command::Confirm(confirmed)) => {
                        // The answer comes behind messages, which this loop has to take meanwhile.
                        let writer = writer.clone();
                        tokio::spawn(async move { writer.round_trip().await.map(|()| confirmed.send(())) });
                    }
                    Some(Command::Reconnect) | None => return Ok(()),
                },
                incoming = reader.next() => match incoming? {
                    Incoming::Message(message) => self.deliver(message),
                    Incoming::Denied(denied) => self.servers.complain(&denied.text),
                    Incoming::Info(_) => {}
                },
            }
        }
    }

    fn deliver(&self, message: Message) {
        let Some(interest) = self.interests.get(&message.sid()) else { return };
        if let Err(mpsc::error::TrySendError::Full(_)) = interest.messages.try_send(message) {
            let subject = &interest.subject;
            if let Some(again) = self.servers.due(&format!("slow consumer on {subject}")) {
                warn!(
                    code = "nats_slow_consumer",
                    subject,
                    again,
                    "slow consumer: dropped messages of a NATS subscription; check this process's CPU load"
                );
            }
        }
    }
}

async fn subscribe(writer: &WriteHalf, sid: u64, interest: &Interest) -> Result<(), WriteError> {
    match interest.group {
        Some(group) => writer.join(interest.subject.as_bytes(), group.as_bytes(), sid).await,
        None => writer.subscribe(interest.subject.as_bytes(), sid).await,
    }
}
