//! Tests the NATS user's publish permissions, with requests that change nothing.

use bytes::Bytes;
use futures_util::future::join_all;
use rhio_core::id::PublicKey;
use rhio_core::settings::nats::Nats;

use super::Client;
use crate::connection::protocol::encode::Publish;
use crate::connection::raw::exchange::AskError;
use crate::jetstream::wire::Api;

/// Selects no message. A server also rejects `seq` together with `keep`.
const INVALID_REQUEST: &[u8] = br#"{"filter":"rhio.check","seq":1,"keep":1}"#;
/// No stream has a dot in its name, so none stores the message.
const NEVER_STORED: &[u8] = b"NATS/1.0\r\nNats-Expected-Stream: rhio.check\r\n\r\n";
const ABSENT: &str = "rhio-check";

/// A subject that the user must be allowed to publish to.
#[derive(Clone, Debug)]
pub struct Permission {
    /// As it is written in an allow list.
    pub name: String,
    subject: String,
}

impl Permission {
    /// Each wildcard is tested with `stream`, and then with an absent name.
    fn of_api(settings: &Nats, request: &str, stream: &str) -> Self {
        let api = Api::new(settings);
        let tested = request.replace('>', "*.*").replacen('*', stream, 1).replace('*', ABSENT);
        Self { name: api.subject(request), subject: api.subject(&tested) }
    }

    /// What every node needs, except for creating the state stream.
    pub fn of_node(settings: &Nats, me: Option<PublicKey>) -> Vec<Self> {
        let state = &settings.state.stream;
        let purge = format!("STREAM.PURGE.{state}");
        let consumers = ["CONSUMER.CREATE.>", "CONSUMER.MSG.NEXT.*.*", "CONSUMER.INFO.*.*", "CONSUMER.DELETE.*.*"];
        let requests = ["STREAM.INFO.*", "STREAM.MSG.GET.*", &purge].into_iter().chain(consumers);
        let own = me.map(|me| Self { name: format!("$RHIO.{me}.>"), subject: format!("$RHIO.{me}.{ABSENT}") });
        let prefix = &settings.inbox_prefix;
        let inbox = Self { name: format!("{prefix}.>"), subject: format!("{prefix}.{ABSENT}.{ABSENT}") };
        requests.map(|request| Self::of_api(settings, request, state)).chain(own).chain([inbox]).collect()
    }

    /// What a node needs for the copies that a wildcard selects.
    pub fn of_copies(settings: &Nats) -> Vec<Self> {
        Self::of_any_stream(settings, &["STREAM.CREATE.*", "STREAM.UPDATE.*", "STREAM.MSG.DELETE.*", "STREAM.PURGE.*"])
    }

    /// What it also needs if they are mirrors.
    pub fn of_mirrors(settings: &Nats) -> Vec<Self> {
        Self::of_any_stream(
            settings,
            &["STREAM.DELETE.*", "CONSUMER.LIST.*", "CONSUMER.PAUSE.*.*", "CONSUMER.RESET.*.*"],
        )
    }

    fn of_any_stream(settings: &Nats, requests: &[&str]) -> Vec<Self> {
        let absent = format!("{ABSENT}-{:016x}", fastrand::u64(..));
        requests.iter().map(|request| Self::of_api(settings, request, &absent)).collect()
    }

    async fn is_denied(&self, client: &Client) -> Result<bool, AskError> {
        let payload = Bytes::from_static(INVALID_REQUEST);
        let headers: &[&[u8]] = if self.subject.starts_with("$JS.") { &[] } else { &[NEVER_STORED] };
        let request = Publish { headers, ..Publish::new(&self.subject, &payload) };
        client.pool.checkout().await?.is_denied(&request).await
    }
}

/// Those of `wanted` that the server denies.
pub async fn denied<'a>(client: &Client, wanted: &'a [Permission]) -> Result<Vec<&'a Permission>, AskError> {
    let mut denied = Vec::new();
    // An account may limit its connections.
    for some in wanted.chunks(2) {
        let outcomes = join_all(some.iter().map(|permission| permission.is_denied(client))).await;
        for (permission, outcome) in some.iter().zip(outcomes) {
            denied.extend(outcome?.then_some(permission));
        }
    }
    Ok(denied)
}
