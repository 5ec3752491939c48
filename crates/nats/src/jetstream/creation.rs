//! Creates a stream with as many replicas as fit, also in an account that requires `max_bytes`. The state stream sets
//! the default number of replicas for the others.

use std::time::Duration;

use rhio_core::settings::nats;
use tokio::time::timeout;

use super::account::{AccountFacts, MIN_STATE_BYTES};
use super::types::{StorageType, StreamConfig};
use super::{Error, JetStream, Stream};
use crate::fault::{Limit, ServerFault, Setting};

/// The fewest replicas that survive the loss of a server. Two need both servers.
pub(crate) const FAULT_TOLERANT: usize = 3;
/// The timeout for the account's limits. A user without the permission gets no response.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn storage_type(storage: nats::Storage) -> StorageType {
    match storage {
        nats::Storage::File => StorageType::File,
        nats::Storage::Memory => StorageType::Memory,
    }
}

pub(crate) fn storage_setting(storage: StorageType) -> nats::Storage {
    match storage {
        StorageType::File => nats::Storage::File,
        StorageType::Memory => nats::Storage::Memory,
    }
}

/// The replicas to try first for a new stream. `configured` is 0 if unset, and `of_state` those of an existing state stream.
pub(crate) fn preferred(configured: usize, of_state: Option<usize>) -> usize {
    match of_state {
        Some(replicas) => replicas.max(configured),
        None if configured == 0 => FAULT_TOLERANT,
        None => configured,
    }
}

impl JetStream {
    /// Opens a stream, and creates it if it is missing. `on_limit` gets the `max_bytes` that an account forced on it.
    ///
    /// It gets the replicas of `wanted` or of the state stream named `like`, whichever are more, or three if neither
    /// gives a number. Without capacity for those, it gets the replicas of `wanted`, or one.
    pub async fn ensure_stream(
        &self,
        wanted: &StreamConfig,
        like: Option<&str>,
        on_limit: impl Fn(u64),
    ) -> Result<Stream, Error> {
        let of_state = match like {
            Some(name) => self.replicas_of(name).await?,
            None => None,
        };
        let preferred = preferred(wanted.num_replicas, of_state);
        let minimum = wanted.num_replicas.max(1);
        let config = |num_replicas| StreamConfig { num_replicas, ..wanted.clone() };
        let first_error = match self.ensure_with_replicas(&config(preferred), &on_limit).await {
            Err(error) if preferred > minimum && lacks_capacity(&error) => error,
            outcome => return outcome,
        };
        match self.ensure_with_replicas(&config(minimum), &on_limit).await {
            // The account allows only the preferred number, so the first error has the cause.
            Err(error) if error.fault() == ServerFault::InvalidSetting(Setting::Replicas) => Err(first_error),
            outcome => outcome,
        }
    }

    async fn replicas_of(&self, name: &str) -> Result<Option<usize>, Error> {
        match self.get_stream(name).await {
            Ok(stream) => Ok(Some(stream.cached_info().config.num_replicas)),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn ensure_with_replicas(&self, wanted: &StreamConfig, on_limit: impl FnOnce(u64)) -> Result<Stream, Error> {
        match self.get_or_create_stream(wanted).await {
            Err(error) if wanted.max_bytes < 0 && error.fault() == ServerFault::InvalidSetting(Setting::MaxBytes) => {
                self.create_limited(wanted, on_limit).await
            }
            outcome => outcome,
        }
    }

    /// Creates the stream in an account that requires `max_bytes`. The account's limits do not show the servers' free
    /// capacity, so a rejected size is retried with a quarter of it.
    async fn create_limited(&self, wanted: &StreamConfig, on_limit: impl FnOnce(u64)) -> Result<Stream, Error> {
        let storage = storage_setting(wanted.storage);
        let account = match timeout(ACCOUNT_TIMEOUT, self.account()).await {
            Ok(Ok(account)) => AccountFacts::of(&account, wanted.num_replicas, storage),
            _ => AccountFacts::default(),
        };
        let mut bytes = account.state_bytes(wanted.num_replicas, storage);
        loop {
            let config = StreamConfig { max_bytes: i64::try_from(bytes).map_err(Error::other)?, ..wanted.clone() };
            match self.create_stream(&config).await {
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
}

/// Tiered accounts limit the streams for each number of replicas.
fn lacks_capacity(error: &Error) -> bool {
    may_be_too_large(error) || error.fault() == ServerFault::Full(Limit::Streams)
}

/// A cluster without capacity reports that it has no suitable peers, as it does for too many replicas.
pub(crate) fn may_be_too_large(error: &Error) -> bool {
    matches!(
        error.fault(),
        ServerFault::Full(Limit::Storage) | ServerFault::InvalidSetting(Setting::MaxBytes | Setting::Replicas)
    )
}
