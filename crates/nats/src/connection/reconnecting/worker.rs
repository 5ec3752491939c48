//! The task of the reconnecting connection: writes what is queued, routes responses, detects a silent server, and
//! reconnects with backoff.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::Outbound;
use super::monitor::Monitor;
use super::responses::ResponseRoutes;
use super::server_errors::ServerErrors;
use crate::connection::protocol::info::ServerInfo;
use crate::connection::protocol::reply::inbox;
use crate::connection::raw::connect::{Requirements, connect_observed};
use crate::connection::raw::{Incoming, Lost, ReadHalf, WriteError, WriteHalf};
use crate::connection::servers::Servers;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// After a connection that lasted less than this, even the first attempt backs off.
const SHORT_LIVED: Duration = Duration::from_secs(1);
/// The idle time before each `PING`. The third interval without a reply closes the connection, after 7.5 s. That is
/// before the other connections time out, so the retry that they trigger does not send its first request into a dead
/// connection.
const PING_INTERVAL: Duration = Duration::from_millis(2_500);
const MAX_UNANSWERED_PINGS: u32 = 2;
const INBOX_SID: u64 = 1;

#[derive(Debug)]
pub(super) enum Command {
    Publish(Outbound),
    /// The sender is signalled when the server has read the message, and dropped if that is unknown.
    PublishConfirmed(Outbound, oneshot::Sender<()>),
    /// With its reply id.
    Request(Outbound, u64),
    Flush(oneshot::Sender<()>),
}

/// What the task shares with its handle.
#[derive(Debug, Default)]
pub(super) struct State {
    pub info: Mutex<Arc<ServerInfo>>,
    pub is_connected: AtomicBool,
    pub connects: AtomicU64,
    pub server_errors: Arc<ServerErrors>,
    pub responses: ResponseRoutes,
    pub reconnect: Notify,
}

pub(super) struct Worker {
    servers: Arc<Servers>,
    purpose: String,
    state: Arc<State>,
    monitor: Monitor,
    outbox: Outbox,
}

impl Worker {
    /// Starts the task on its first connection.
    pub fn spawn(
        servers: &Arc<Servers>,
        purpose: &str,
        commands: mpsc::Receiver<Command>,
        writer: WriteHalf,
        reader: ReadHalf,
    ) -> Arc<State> {
        let state = Arc::new(State::default());
        let mut worker = Self {
            servers: Arc::clone(servers),
            purpose: purpose.to_owned(),
            state: Arc::clone(&state),
            monitor: Monitor::new(Arc::clone(servers), purpose),
            outbox: Outbox { commands, inbox: inbox(servers), has_requested: false },
        };
        worker.adopt(&writer, &reader);
        tokio::spawn(worker.run(writer, reader));
        state
    }

    fn adopt(&mut self, writer: &WriteHalf, reader: &ReadHalf) {
        reader.forward_every_denial();
        *self.state.info.lock() = writer.info();
        self.state.server_errors.set_auth_error(None);
        self.state.connects.fetch_add(1, Ordering::Release);
        self.state.is_connected.store(true, Ordering::Release);
        self.monitor.connected();
    }

    async fn run(mut self, mut writer: WriteHalf, mut reader: ReadHalf) {
        loop {
            let since = Instant::now();
            let Err(lost) = self.serve(writer, reader).await else { return };
            self.state.is_connected.store(false, Ordering::Release);
            if self.outbox.commands.is_closed() {
                return;
            }
            self.monitor.disconnected(&lost);
            let Some(connection) = self.reconnect(since.elapsed() < SHORT_LIVED).await else { return };
            (writer, reader) = connection;
            self.adopt(&writer, &reader);
        }
    }

    /// Uses one connection until it is lost, or the handle is dropped.
    async fn serve(&mut self, writer: WriteHalf, mut reader: ReadHalf) -> Result<(), Lost> {
        let writing = async {
            if self.outbox.write(&writer, &self.state.responses).await.is_err() {
                // The read half has the last responses, and then the reason.
                pending::<()>().await;
            }
        };
        tokio::select! {
            Err(lost) = read(&writer, &mut reader, &self.state, &self.servers, &self.monitor) => Err(lost),
            () = writing => Ok(()),
            () = self.state.reconnect.notified() => Err(Lost::ClosedLocally),
        }
    }

    /// Tries all servers in rounds. `None` once the handle is dropped.
    async fn reconnect(&mut self, was_short_lived: bool) -> Option<(WriteHalf, ReadHalf)> {
        let mut round = u32::from(was_short_lived);
        loop {
            sleep(backoff(round)).await;
            if self.outbox.commands.is_closed() {
                return None;
            }
            let mut failures = Vec::new();
            match connect_observed(&self.servers, &self.purpose, Requirements::default(), &mut failures).await {
                Ok(connection) => return Some(connection),
                Err(error) => self.monitor.failed(&error, &failures, &self.state.server_errors),
            }
            round = round.saturating_add(1);
        }
    }
}

/// The queue of commands, and the inbox for their responses. Both outlast a connection.
struct Outbox {
    commands: mpsc::Receiver<Command>,
    inbox: String,
    /// The inbox is subscribed to from the first request on.
    has_requested: bool,
}

impl Outbox {
    /// Writes commands until the handle is dropped and the last is flushed. Later ones stay queued if it fails.
    async fn write(&mut self, writer: &WriteHalf, responses: &ResponseRoutes) -> Result<(), Lost> {
        if self.has_requested {
            tolerate_invalid(self.subscribe(writer).await)?;
        }
        while let Some(command) = writer.lost().run_until_cancelled(self.commands.recv()).await.ok_or(Lost::Closed)? {
            tolerate_invalid(self.execute(command, writer, responses).await)?;
        }
        let (sender, flushed) = oneshot::channel();
        writer.signal_when_flushed(sender);
        let _ = flushed.await;
        Ok(())
    }

    async fn execute(
        &mut self,
        command: Command,
        writer: &WriteHalf,
        responses: &ResponseRoutes,
    ) -> Result<(), WriteError> {
        match command {
            Command::Publish(message) => message.write(writer, None).await?,
            // A caller that has given up during an outage does not expect a late effect.
            Command::PublishConfirmed(_, confirmed) if confirmed.is_closed() => {}
            Command::Request(_, reply_id) if !responses.is_awaited(reply_id) => {}
            Command::PublishConfirmed(message, confirmed) => {
                message.write(writer, None).await?;
                let writer = writer.clone();
                tokio::spawn(async move {
                    if writer.round_trip().await.is_ok() {
                        let _ = confirmed.send(());
                    }
                });
            }
            Command::Request(message, reply_id) => {
                if !std::mem::replace(&mut self.has_requested, true) {
                    self.subscribe(writer).await?;
                }
                let reply = format!("{}.{reply_id}", self.inbox);
                message.write(writer, Some(&reply)).await?;
            }
            Command::Flush(flushed) => writer.signal_when_flushed(flushed),
        }
        Ok(())
    }

    async fn subscribe(&self, writer: &WriteHalf) -> Result<(), WriteError> {
        writer.subscribe(format!("{}.*", self.inbox).as_bytes(), INBOX_SID).await
    }
}

/// A message was valid when it was queued, but the next server's `max_payload` may be smaller. It is then lost, as it
/// may be at any reconnect.
fn tolerate_invalid(written: Result<(), WriteError>) -> Result<(), Lost> {
    match written {
        Ok(()) => {}
        Err(WriteError::Lost(lost)) => return Err(lost),
        Err(error) => debug!(%error, "dropped a queued NATS message"),
    }
    Ok(())
}

/// Handles what the server sends, until the connection is lost or silent. Intervals are counted rather than timed, so
/// that a freeze of this process counts as only one.
async fn read(
    writer: &WriteHalf,
    reader: &mut ReadHalf,
    state: &State,
    servers: &Servers,
    monitor: &Monitor,
) -> Result<!, Lost> {
    let mut unanswered = 0;
    let mut pongs = writer.pongs();
    loop {
        let Ok(incoming) = timeout(PING_INTERVAL, reader.next()).await else {
            if writer.pongs() != pongs {
                pongs = writer.pongs();
                unanswered = 0;
            }
            if unanswered == MAX_UNANSWERED_PINGS {
                return Err(Lost::ReadTimeout);
            }
            writer.ping();
            unanswered += 1;
            continue;
        };
        unanswered = 0;
        match incoming? {
            Incoming::Message(message) => state.responses.deliver(message),
            Incoming::Denied(denied) => {
                state.server_errors.record_denial(&denied, &servers.inbox_prefix);
                servers.log_error(&denied.text);
            }
            Incoming::Info(info) => {
                if info.lame_duck {
                    monitor.lame_duck();
                }
                *state.info.lock() = info;
            }
            Incoming::Interest(_) => {}
        }
    }
}

/// The delay before a round of attempts: none before round 0. Then it doubles, less up to half as jitter.
fn backoff(round: u32) -> Duration {
    let Some(doublings) = round.checked_sub(1) else { return Duration::ZERO };
    BACKOFF.delay(doublings).mul_f64(0.5 + fastrand::f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_starts_at_once_doubles_and_is_bounded() {
        assert_eq!(backoff(0), Duration::ZERO);
        for (round, max) in [(1, 50), (2, 100), (6, 1600), (7, 2000), (u32::MAX, 2000)] {
            let max = Duration::from_millis(max);
            for _ in 0..50 {
                let wait = backoff(round);
                assert!(wait >= max / 2 && wait <= max, "round {round}: {wait:?}");
            }
        }
    }
}
