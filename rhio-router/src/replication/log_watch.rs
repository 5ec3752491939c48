//! Hears which logs of an author there are: from the author, or from a node that holds some of them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::Fuse;
use rhio_core::charter::{SignedCharter, listed};
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::statement::StatementError;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState};
use rhio_net::connection::Connection;
use rhio_net::gossip::Gossip;
use rhio_net::stream::{self, FrameReader, FrameWriter, StreamError};

use super::context::Context;
use super::grants::Grants;
use crate::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT, within};

/// Something that happens once.
pub type Event = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Hears which logs there are.
pub struct LogWatch {
    // Held open: the other node goes on telling as long as it is.
    _writer: FrameWriter,
    reader: FrameReader,
    first: Option<Vec<LogState>>,
    author: PublicKey,
    grants: Arc<Grants>,
    gossip: Arc<Gossip>,
    holder: Option<Holder>,
    referred: Vec<PublicKey>,
}

/// What is needed to make something of a holder's words.
struct Holder {
    me: PublicKey,
    interest: Interest,
    told: Vec<LogState>,
    /// Somebody better can be asked.
    over: Fuse<Event>,
}

impl LogWatch {
    /// Asks the author, and waits for the first answer.
    ///
    /// # Errors
    /// When it refuses, does not answer, or the stream breaks.
    pub async fn open<E>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        interest: Interest,
    ) -> Result<Self, E>
    where
        E: From<StreamError> + From<PeerTimeout>,
    {
        Self::ask(cx, connection, author, Frame::Watch(interest), None).await
    }

    /// The same for a reader that a holder feeds: it only wants to know, and is not sent away.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn listen<E>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        interest: Interest,
    ) -> Result<Self, E>
    where
        E: From<StreamError> + From<PeerTimeout>,
    {
        Self::ask(cx, connection, author, Frame::Seek { author, interest }, None).await
    }

    /// Asks a node what it holds of the author's logs. That ends when `over` happens.
    ///
    /// # Errors
    /// When it has nothing that this node may have, does not answer, or the stream breaks.
    pub async fn seek<E>(
        cx: &Context,
        connection: &Connection,
        (author, interest): (PublicKey, Interest),
        over: Event,
    ) -> Result<Self, E>
    where
        E: From<StreamError> + From<PeerTimeout>,
    {
        let question = Frame::Seek { author, interest: interest.clone() };
        let holder = Holder { me: cx.me, interest, told: Vec::new(), over: over.fuse() };
        Self::ask(cx, connection, author, question, Some(holder)).await
    }

    async fn ask<E>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        question: Frame,
        holder: Option<Holder>,
    ) -> Result<Self, E>
    where
        E: From<StreamError> + From<PeerTimeout>,
    {
        let asking = async {
            let (mut writer, reader) = stream::open(connection).await?;
            writer.send(&question).await?;
            let (grants, gossip) = (Arc::clone(&cx.grants), Arc::clone(&cx.gossip));
            let mut watch =
                Self { _writer: writer, reader, first: None, author, grants, gossip, holder, referred: Vec::new() };
            watch.first = Some(watch.next().await?);
            Ok(watch)
        };
        within(RESPONSE_TIMEOUT, asking).await
    }

    /// The logs that there are, now and then whenever that changes. Cancel-safe.
    ///
    /// # Errors
    /// When the other node refuses, the stream breaks, or somebody better can be asked.
    pub async fn next(&mut self) -> Result<Vec<LogState>, StreamError> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            let frame = match &mut self.holder {
                None => self.reader.next().await?,
                Some(holder) => tokio::select! {
                    frame = self.reader.next() => frame?,
                    () = &mut holder.over => return Err(StreamError::Closed(CloseCode::Done)),
                },
            };
            match frame {
                Some(Frame::Logs(logs)) => {
                    let Some(holder) = &mut self.holder else { return Ok(logs) };
                    holder.told = logs;
                    return self.listed();
                }
                Some(Frame::Charter(raw)) => {
                    self.grants.learn(self.author, raw).map_err(|error| match error {
                        StatementError::Decode(error) => error,
                        StatementError::Signature(_) => DecodeError::Invalid("forwarding grant signature"),
                    })?;
                    if self.holder.as_ref().is_some_and(|holder| !holder.told.is_empty()) {
                        return self.listed();
                    }
                }
                // The author names who holds its logs, when it would rather not serve them itself.
                Some(Frame::Claim(raw)) if self.holder.is_none() => {
                    if let Some(claiming) = self.gossip.claiming() {
                        claiming.hear(self.author, raw)?;
                    }
                }
                // And where they are.
                Some(Frame::Invitation(raw)) if self.holder.is_none() => {
                    if let Some(inviting) = self.gossip.inviting() {
                        inviting.hear(self.author, raw)?;
                    }
                }
                Some(Frame::Referral(readers)) if self.holder.is_none() => self.referred = readers,
                Some(Frame::Refused { code, reason }) => return Err(StreamError::Refused { code, reason }),
                Some(_) => return Err(StreamError::Unexpected),
                None => return Err(StreamError::Closed(CloseCode::Done)),
            }
        }
    }

    /// The readers from whom the author would have this one take small objects.
    pub fn referred(&self) -> &[PublicKey] {
        &self.referred
    }

    /// The logs that the author tells of, as far as the holder has them. One that no charter lets us have anything of can't
    /// keep us by talking on.
    fn listed(&self) -> Result<Vec<LogState>, StreamError> {
        let unavailable = StreamError::Closed(CloseCode::Unavailable);
        let Some(holder) = &self.holder else { return Err(unavailable) };
        let grants = self.grants.governing(self.author, &holder.interest, &holder.me);
        let grants: Vec<&SignedCharter> = grants.iter().map(|charter| &**charter).collect();
        if grants.is_empty() { Err(unavailable) } else { Ok(listed(&grants, &holder.told)) }
    }
}
