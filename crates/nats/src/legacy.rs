//! Adapters for the modules that still use async-nats's JetStream types.

#![allow(missing_docs)]

use std::sync::Arc;

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::context::{
    AccountErrorKind, ConsumerInfoErrorKind, CreateStreamErrorKind, GetStreamErrorKind, PublishErrorKind,
    RequestErrorKind,
};
use async_nats::jetstream::stream::{
    ConsumerErrorKind, DeleteMessageErrorKind, LastRawMessageErrorKind, PurgeErrorKind,
};
use async_nats::jetstream::{self, context, stream};
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;
use thiserror::Error;

use crate::client::Client;
use crate::client::polls::Polls;
use crate::connection::raw::exchange::AskError;
use crate::fault::{Limit, NoLeader, ServerFault};
use crate::jetstream::{Error as NewError, JetStream, Stream};
use crate::read::range::{BinarySubjects, Range, Walk};
use crate::read::scan::Scan;
use crate::read::{ReadError, Scanned};

/// What a server has said of a request that the library only knows to have no answer.
#[derive(Clone, Debug, Error)]
pub(crate) enum Complaint {
    /// The user may not ask for it.
    #[error("NATS permission denied: {0}")]
    Denied(String),
}

pub trait Classified {
    fn class(&self) -> ServerFault;
}

impl Classified for NewError {
    fn class(&self) -> ServerFault {
        self.fault()
    }
}

impl Classified for async_nats::Error {
    fn class(&self) -> ServerFault {
        let first: &(dyn std::error::Error + 'static) = self.as_ref();
        std::iter::successors(Some(first), |cause| cause.source()).find_map(one).unwrap_or(ServerFault::Other)
    }
}

impl ServerFault {
    pub fn of(error: &impl Classified) -> Self {
        error.class()
    }
}

pub(crate) trait FromNew {
    fn from_new(error: NewError) -> Self;
}

impl FromNew for NewError {
    fn from_new(error: NewError) -> Self {
        error
    }
}

impl FromNew for async_nats::Error {
    fn from_new(error: NewError) -> Self {
        error.into()
    }
}

impl Client {
    pub(crate) fn jetstream(&self) -> jetstream::Context {
        match &self.pool.settings().domain {
            Some(domain) => jetstream::with_domain(self.sdk.clone(), domain),
            None => jetstream::new(self.sdk.clone()),
        }
    }

    pub(crate) fn explained<T: FromNew>(&self, error: impl Into<async_nats::Error>) -> T {
        let error = error.into();
        T::from_new(self.jetstream.explain(NewError::new(error.class(), error.to_string())))
    }
}

fn adopt(jetstream: &JetStream, old: &stream::Stream) -> Stream {
    Stream::new(jetstream.clone(), old.cached_info().clone())
}

impl Polls {
    pub async fn info(self: &Arc<Self>, old: &stream::Stream) -> Result<Arc<stream::Info>, async_nats::Error> {
        Ok(self.poll(&adopt(self.legacy.get().ok_or("not connected")?, old)).await?)
    }
}

impl Scan {
    pub(crate) async fn open(
        client: &Client,
        old: &stream::Stream,
        filter: &str,
        from: u64,
        headers_only: bool,
    ) -> Result<Self, ReadError> {
        Self::new(client, &adopt(&client.jetstream, old), filter, from, headers_only).await
    }
}

impl Walk {
    pub(crate) fn new(
        client: &Client,
        old: &stream::Stream,
        filter: &Filter,
        seqs: (u64, u64),
        headers_only: bool,
    ) -> Self {
        let range = Range::new(filter.as_str(), seqs.0..=seqs.1, BinarySubjects::Skip);
        Self::growing(client, &adopt(&client.jetstream, old), range.headers_only(headers_only))
    }
}

pub(crate) async fn look_at(client: &Client, old: &stream::Stream, seq: u64) -> Result<Option<Scanned>, ReadError> {
    crate::read::scan::peek(client, &adopt(&client.jetstream, old), seq).await
}

pub(crate) async fn first_after(client: &Client, old: &stream::Stream, time: u64) -> Result<Option<u64>, ReadError> {
    crate::read::first_stored_after(client, &adopt(&client.jetstream, old), time).await
}

pub(crate) async fn refusal(client: &Client, requests: &[String]) -> Option<AskError> {
    client.jetstream.find_denial(requests).await
}

/// `crate::leader`'s functions for the new stream type.
pub(crate) mod leader {
    use crate::jetstream::types::StreamInfo;
    use crate::jetstream::{Detail, Error, Stream, StreamDetails};
    use crate::leader::Retries;
    pub(crate) use crate::leader::is_clustered;

    pub(crate) async fn info(stream: &Stream) -> Result<StreamInfo, Error> {
        let mut stream = stream.clone();
        stream.refresh().await?;
        confirm(&mut stream).await?;
        Ok(stream.cached_info().clone())
    }

    pub(crate) async fn confirm(stream: &mut Stream) -> Result<(), Error> {
        refresh(stream, Retries::start()).await
    }

    pub(crate) async fn confirmed_last(stream: &Stream) -> Result<u64, Error> {
        let retries = Retries::until_quorum();
        let mut stream = stream.clone();
        stream.refresh().await?;
        refresh(&mut stream, retries).await?;
        Ok(stream.cached_info().state.last_sequence)
    }

    async fn refresh(stream: &mut Stream, mut retries: Retries) -> Result<(), Error> {
        while !accept(&mut retries, stream, stream.cached_info()).await? {
            stream.refresh().await?;
        }
        Ok(())
    }

    pub(crate) async fn details(stream: &Stream, detail: Detail<'_>) -> Result<StreamDetails, Error> {
        let mut retries = Retries::start();
        loop {
            let details = stream.details(detail).await?;
            if accept(&mut retries, stream, &details.info).await? {
                return Ok(details);
            }
        }
    }

    async fn accept(retries: &mut Retries, stream: &Stream, info: &StreamInfo) -> Result<bool, Error> {
        let accepted = retries.accept(info.config.num_replicas, info.cluster.as_ref()).await;
        accepted.map_err(|error| stream.jetstream().explain(error))
    }
}

fn answer(error: &jetstream::Error) -> ServerFault {
    ServerFault::answered(error.error_code().0, &error.to_string())
}

/// What one error says by itself, apart from its causes.
fn one(error: &(dyn std::error::Error + 'static)) -> Option<ServerFault> {
    if let Some(error) = error.downcast_ref::<jetstream::Error>() {
        return Some(answer(error));
    }
    if let Some(complaint) = error.downcast_ref::<Complaint>() {
        return Some(match complaint {
            Complaint::Denied(_) => ServerFault::Forbidden,
        });
    }
    if let Some(error) = error.downcast_ref::<NewError>() {
        return Some(error.fault());
    }
    if error.is::<NoLeader>() {
        return Some(ServerFault::Silent);
    }
    requested(error).or_else(|| of_streams(error)).or_else(|| of_messages(error))
}

fn requested(error: &(dyn std::error::Error + 'static)) -> Option<ServerFault> {
    if let Some(error) = error.downcast_ref::<context::RequestError>() {
        return match error.kind() {
            RequestErrorKind::NoResponders | RequestErrorKind::TimedOut => Some(ServerFault::Silent),
            RequestErrorKind::InvalidSubject | RequestErrorKind::Other => None,
        };
    }
    if let Some(error) = error.downcast_ref::<async_nats::RequestError>() {
        use async_nats::RequestErrorKind as Kind;
        return match error.kind() {
            Kind::NoResponders | Kind::TimedOut => Some(ServerFault::Silent),
            Kind::MaxPayloadExceeded => Some(ServerFault::Full(Limit::MessageSize)),
            Kind::InvalidSubject | Kind::Other => None,
        };
    }
    let error = error.downcast_ref::<context::PublishError>()?;
    match error.kind() {
        PublishErrorKind::StreamNotFound => Some(ServerFault::Missing),
        PublishErrorKind::TimedOut => Some(ServerFault::Silent),
        PublishErrorKind::BrokenPipe => Some(ServerFault::Lost),
        PublishErrorKind::MaxPayloadExceeded => Some(ServerFault::Full(Limit::MessageSize)),
        _ => None,
    }
}

fn of_streams(error: &(dyn std::error::Error + 'static)) -> Option<ServerFault> {
    if let Some(error) = error.downcast_ref::<context::GetStreamError>() {
        return match error.kind() {
            GetStreamErrorKind::JetStream(error) => Some(answer(&error)),
            _ => None,
        };
    }
    if let Some(error) = error.downcast_ref::<context::CreateStreamError>() {
        return match error.kind() {
            CreateStreamErrorKind::JetStream(error) => Some(answer(&error)),
            CreateStreamErrorKind::JetStreamUnavailable => Some(ServerFault::Disabled),
            CreateStreamErrorKind::TimedOut => Some(ServerFault::Silent),
            _ => None,
        };
    }
    if let Some(error) = error.downcast_ref::<context::AccountError>() {
        return match error.kind() {
            AccountErrorKind::JetStream(error) => Some(answer(&error)),
            AccountErrorKind::JetStreamUnavailable => Some(ServerFault::Disabled),
            AccountErrorKind::TimedOut => Some(ServerFault::Silent),
            _ => None,
        };
    }
    let error = error.downcast_ref::<stream::PurgeError>()?;
    match error.kind() {
        PurgeErrorKind::JetStream(error) => Some(answer(&error)),
        PurgeErrorKind::TimedOut => Some(ServerFault::Silent),
        _ => None,
    }
}

fn of_messages(error: &(dyn std::error::Error + 'static)) -> Option<ServerFault> {
    if let Some(error) = error.downcast_ref::<stream::ConsumerError>() {
        return match error.kind() {
            ConsumerErrorKind::JetStream(error) => Some(answer(&error)),
            ConsumerErrorKind::TimedOut => Some(ServerFault::Silent),
            _ => None,
        };
    }
    if let Some(error) = error.downcast_ref::<context::ConsumerInfoError>() {
        return match error.kind() {
            ConsumerInfoErrorKind::JetStream(error) => Some(answer(&error)),
            ConsumerInfoErrorKind::TimedOut => Some(ServerFault::Silent),
            _ => None,
        };
    }
    if let Some(error) = error.downcast_ref::<stream::LastRawMessageError>() {
        return match error.kind() {
            LastRawMessageErrorKind::JetStream(error) => Some(answer(&error)),
            _ => None,
        };
    }
    if let Some(error) = error.downcast_ref::<stream::DeleteMessageError>() {
        return match error.kind() {
            DeleteMessageErrorKind::JetStream(error) => Some(answer(&error)),
            DeleteMessageErrorKind::TimedOut => Some(ServerFault::Silent),
            _ => None,
        };
    }
    let error = error.downcast_ref::<pull::MessagesError>()?;
    matches!(error.kind(), pull::MessagesErrorKind::MissingHeartbeat | pull::MessagesErrorKind::NoResponders)
        .then_some(ServerFault::Silent)
}

pub(crate) use creation::get_or_create;
mod creation {
    use crate::fault::{Limit, ServerFault, Setting};
    use crate::jetstream::account::{AccountFacts, MIN_STATE_BYTES};
    use crate::jetstream::creation::preferred;
    use async_nats::jetstream::Context;
    use async_nats::jetstream::stream::{Config as StreamConfig, StorageType, Stream};
    use rhio_core::settings::nats;
    use std::time::Duration;
    use tokio::time::timeout;
    const LIMITS_WITHIN: Duration = Duration::from_secs(2);
    /// Returns the stream, and creates it if it is missing. `on_limit` gets the `max_bytes` that an account forced on it.
    ///
    /// It gets the replicas of the state stream named `like`, or three if `wanted` has 0. Without room for those, it gets the
    /// replicas of `wanted`, or one.
    pub(crate) async fn get_or_create(
        context: &Context,
        wanted: &StreamConfig,
        like: Option<&str>,
        on_limit: impl Fn(u64),
    ) -> Result<Stream, async_nats::Error> {
        let of_state = match like {
            Some(name) => replicas_of(context, name).await?,
            None => None,
        };
        let preferred = preferred(wanted.num_replicas, of_state);
        let least = wanted.num_replicas.max(1);
        let config = |num_replicas| StreamConfig { num_replicas, ..wanted.clone() };
        let refusal = match with_replicas(context, &config(preferred), &on_limit).await {
            Err(error) if preferred > least && lacks_room(&error) => error,
            outcome => return outcome,
        };
        match with_replicas(context, &config(least), &on_limit).await {
            // The account allows only the preferred number, so the first refusal has the cause.
            Err(error) if ServerFault::of(&error) == ServerFault::Unsuited(Setting::Replicas) => Err(refusal),
            outcome => outcome,
        }
    }

    /// A stream's replicas; `None` if it does not exist.
    async fn replicas_of(context: &Context, name: &str) -> Result<Option<usize>, async_nats::Error> {
        match context.get_stream(name).await.map_err(async_nats::Error::from) {
            Ok(stream) => Ok(Some(stream.cached_info().config.num_replicas)),
            Err(error) if ServerFault::of(&error) == ServerFault::Missing => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Tiered accounts limit the streams for each number of replicas.
    fn lacks_room(error: &async_nats::Error) -> bool {
        may_be_too_large(error) || ServerFault::of(error) == ServerFault::Full(Limit::Streams)
    }

    async fn with_replicas(
        context: &Context,
        wanted: &StreamConfig,
        on_limit: impl FnOnce(u64),
    ) -> Result<Stream, async_nats::Error> {
        match context.get_or_create_stream(wanted.clone()).await.map_err(async_nats::Error::from) {
            Err(error)
                if wanted.max_bytes < 0 && ServerFault::of(&error) == ServerFault::Unsuited(Setting::MaxBytes) =>
            {
                create_limited(context, wanted, on_limit).await
            }
            outcome => outcome,
        }
    }

    /// Creates the stream in an account that requires `max_bytes`. The account's limits do not tell what the servers have room
    /// for, so a size that is refused is followed by a smaller one.
    async fn create_limited(
        context: &Context,
        wanted: &StreamConfig,
        on_limit: impl FnOnce(u64),
    ) -> Result<Stream, async_nats::Error> {
        let storage = match wanted.storage {
            StorageType::File => nats::Storage::File,
            StorageType::Memory => nats::Storage::Memory,
        };
        let account = match timeout(LIMITS_WITHIN, context.query_account()).await {
            Ok(Ok(account)) => AccountFacts::of(&account, wanted.num_replicas, storage),
            _ => AccountFacts::default(),
        };
        let mut bytes = account.state_bytes(wanted.num_replicas, storage);
        loop {
            let config = StreamConfig { max_bytes: i64::try_from(bytes)?, ..wanted.clone() };
            match context.create_stream(config).await.map_err(async_nats::Error::from) {
                Ok(stream) => {
                    on_limit(bytes);
                    return Ok(stream);
                }
                Err(error) if bytes > MIN_STATE_BYTES && may_be_too_large(&error) => {
                    bytes = (bytes / 4).max(MIN_STATE_BYTES);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// A cluster without room reports that it has no suitable peers, as it does for too many replicas.
    pub(crate) fn may_be_too_large(error: &async_nats::Error) -> bool {
        matches!(
            ServerFault::of(error),
            ServerFault::Full(Limit::Storage) | ServerFault::Unsuited(Setting::MaxBytes | Setting::Replicas)
        )
    }
}

pub(crate) use readers::is_read_by;
mod readers {
    use super::{Filter, PublicKey};
    use crate::source::{consumer, is_queue};
    use async_nats::jetstream::context::ConsumerInfoErrorKind;
    use async_nats::jetstream::stream::Stream;
    use futures_util::future::join_all;
    /// Whether `node` is reading the stream for its publication of `filter`, alone or through a shared consumer.
    pub(crate) async fn is_read_by(
        stream: &Stream,
        node: PublicKey,
        filter: &Filter,
    ) -> Result<bool, async_nats::Error> {
        let names = if is_queue(&stream.cached_info().config) {
            vec![consumer::name(node, filter)]
        } else {
            [consumer::reader_names(node, Some(filter)), consumer::reader_names(node, None)].concat()
        };
        let results = join_all(names.into_iter().map(|name| is_pulled(stream, name))).await;
        // An abandoned consumer does not respond while its server is down.
        if results.iter().any(|result| matches!(result, Ok(true))) {
            return Ok(true);
        }
        results.into_iter().find(Result::is_err).unwrap_or(Ok(false))
    }

    async fn is_pulled(stream: &Stream, name: String) -> Result<bool, async_nats::Error> {
        match stream.consumer_info(name).await {
            Ok(info) => Ok(info.num_waiting > 0),
            Err(error) if error.kind() == ConsumerInfoErrorKind::NotFound => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
