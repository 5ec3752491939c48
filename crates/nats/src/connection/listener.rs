//! Listens to subjects, with messages as bytes: what others have put into headers and subjects can't end it. A lost
//! connection is made anew, and said, because what was sent meanwhile is gone.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::settings::nats::Nats;
use tokio::time::sleep;

use super::protocol::parse::Message;
use super::raw::connect::{ConnectError, connect};
use super::raw::exchange::AskError;
use super::raw::{Incoming, ReadHalf, WriteHalf};
use super::servers::Servers;

pub(crate) mod shared;

/// The backoff between attempts to reconnect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// What a listener learns.
#[derive(Debug)]
pub enum Heard {
    /// A message.
    Message(Message),
    /// The connection is lost, for this reason. It is made again when the next thing is asked for.
    Interrupted(String),
}

/// Listens to the subjects under a filter.
#[derive(Debug)]
pub struct Listener {
    servers: Arc<Servers>,
    filter: String,
    connection: Option<(WriteHalf, ReadHalf)>,
}

impl Listener {
    /// Begins. When this returns, the server has heard of it.
    ///
    /// # Errors
    /// When no server takes us, or it forbids the subject.
    pub async fn open(settings: Nats, filter: String) -> Result<Self, AskError> {
        let servers = Servers::new(settings);
        let connection = Some(listen(&servers, &filter).await?);
        Ok(Self { servers, filter, connection })
    }

    /// The next thing to know, waiting for it as long as it takes. Cancel-safe, but for a connection that is being made.
    ///
    /// # Errors
    /// When the server forbids the subject, or refuses our credentials.
    pub async fn next(&mut self) -> Result<Heard, AskError> {
        let mut backoff = BACKOFF.start();
        loop {
            let Some((_, reader)) = &mut self.connection else {
                match listen(&self.servers, &self.filter).await {
                    Ok(connection) => self.connection = Some(connection),
                    Err(AskError::Lost(_) | AskError::Connect(ConnectError::Unreachable { .. })) => {
                        sleep(backoff.next_delay()).await;
                    }
                    Err(error) => return Err(error),
                }
                continue;
            };
            match reader.next().await {
                Ok(Incoming::Message(message)) => return Ok(Heard::Message(message)),
                Ok(Incoming::Denied(denied)) => return Err(AskError::Denied(denied)),
                Ok(Incoming::Info(_)) => {}
                Err(lost) => {
                    self.connection = None;
                    return Ok(Heard::Interrupted(lost.to_string()));
                }
            }
        }
    }
}

async fn listen(servers: &Arc<Servers>, filter: &str) -> Result<(WriteHalf, ReadHalf), AskError> {
    let (writer, reader) = connect(servers, "client").await?;
    writer.subscribe(filter.as_bytes(), 1).await?;
    // What it forbids comes before this answer, and is read next.
    writer.round_trip().await?;
    Ok((writer, reader))
}
