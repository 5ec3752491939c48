//! Why a request has no answer: the server drops what a user may not ask, and says so on the connection that it came over.
//! The library keeps that from whoever waits.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::connection::raw::exchange::AskError;
use crate::jetstream::wire::Api;

/// How long the server may take to say no.
const WORD: Duration = Duration::from_secs(1);

/// What the server says instead of answering requests of JetStream's API, such as `STREAM.CREATE.S`; `None` when it lets
/// them through. They are sent empty, so that nothing comes of them.
pub(crate) async fn refusal(client: &Client, requests: &[String]) -> Option<AskError> {
    let api = Api::new(client.pool.settings());
    let mut lent = match client.pool.lend().await {
        Ok(lent) => lent,
        Err(error) => return Some(error),
    };
    for request in requests {
        let Ok(exchange) = lent.exchange() else { return None };
        match exchange.ask(&api.subject(request), Bytes::new(), WORD).await {
            Ok(_) | Err(AskError::TimedOut(_)) => {}
            Err(error) => return Some(error),
        }
    }
    None
}
