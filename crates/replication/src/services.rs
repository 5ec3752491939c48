//! Typed requests to a peer's named services, such as `stream-describe`. Both ends share one [`Service`], which
//! encodes, decodes and boxes for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use thiserror::Error;
use tokio::time::timeout;

use crate::context::Context;
use crate::runtime::timeouts::PeerTimeout;

mod codec;
mod transport;

pub use codec::{Codec, Json, Raw};
pub use transport::{PeerRequestError, diagnose, send_on};

/// Responds to a peer, which the connection has authenticated. Any admitted peer can call it, so it checks access itself.
/// `None` means that the service is unavailable.
pub type PeerHandler = Arc<dyn Fn(PublicKey, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// The serving end of a [`Service`], for the router to register.
pub struct Route {
    pub name: &'static str,
    pub handler: PeerHandler,
}

#[derive(Debug, Error)]
pub enum CallError {
    #[error(transparent)]
    NoResponse(#[from] PeerRequestError),
    /// The response cannot be decoded.
    #[error(transparent)]
    Malformed(anyhow::Error),
}

type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

pub trait Service: 'static {
    /// One of the names in [`rhio_net::protocol::service`].
    const NAME: &'static str;
    /// Limits a whole call. The default [`rhio_net::rpc::IdleTimeout`] always applies.
    const TIMEOUT: Option<Duration> = None;

    type Request: Send + Sync + 'static;
    type Response: Send + 'static;
    type Codec: Codec<Self::Request> + Codec<Self::Response>;

    /// The response to a request that cannot be decoded. With `None`, the service appears unavailable.
    fn reject(_error: anyhow::Error) -> Option<Self::Response> {
        None
    }

    /// Overridden to check the body first.
    fn decode_request(body: Bytes) -> anyhow::Result<Self::Request> {
        <Self::Codec as Codec<Self::Request>>::decode(body)
    }

    /// Sends one request to a connected peer. It does not dial.
    fn call<'a>(cx: &'a Context, peer: &'a PublicKey, request: &'a Self::Request) -> Call<'a, Self::Response> {
        Box::pin(async move {
            let connection = cx.links.get(peer).ok_or(PeerRequestError::NotConnected)?;
            Self::call_on(&connection, request).await
        })
    }

    /// Sends one request on this connection.
    fn call_on<'a>(connection: &'a Connection, request: &'a Self::Request) -> Call<'a, Self::Response> {
        Box::pin(async move {
            let body = <Self::Codec as Codec<Self::Request>>::encode(request).map_err(failed)?;
            let sending = send_on(connection, Self::NAME, &body);
            let response = match Self::TIMEOUT {
                Some(limit) => timeout(limit, sending).await.map_err(|_| failed(PeerTimeout))??,
                None => sending.await?,
            };
            <Self::Codec as Codec<Self::Response>>::decode(response).map_err(CallError::Malformed)
        })
    }

    /// Responds with `serve`, which has the duties of a [`PeerHandler`]. Call it in the crate that defines `serve`, so
    /// that the router does not compile that again.
    fn route<S, F>(state: S, serve: fn(S, PublicKey, Self::Request) -> F) -> Route
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Option<Self::Response>> + Send + 'static,
    {
        let handler: PeerHandler = Arc::new(move |peer, body| {
            let state = state.clone();
            Box::pin(async move {
                let response = match Self::decode_request(body) {
                    Ok(request) => serve(state, peer, request).await?,
                    Err(error) => Self::reject(error)?,
                };
                <Self::Codec as Codec<Self::Response>>::encode(&response).ok()
            })
        });
        Route { name: Self::NAME, handler }
    }
}

fn failed(reason: impl ToString) -> PeerRequestError {
    PeerRequestError::Failed(reason.to_string())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;
    use p2panda_core::SigningKey;

    use super::*;

    struct Subtract;

    impl Service for Subtract {
        const NAME: &'static str = "subtract";
        type Request = u8;
        type Response = u8;
        type Codec = Json;

        fn reject(_: anyhow::Error) -> Option<u8> {
            Some(u8::MAX)
        }
    }

    #[test]
    fn a_route_responds_refuses_or_rejects_a_malformed_request() {
        let peer = PublicKey::from(SigningKey::from_bytes(&[1; 32]).verifying_key());
        let route = Subtract::route(2, |subtrahend: u8, _, request: u8| ready(request.checked_sub(subtrahend)));
        let respond = |body: &'static str| (route.handler)(peer, body.into()).now_or_never().unwrap();
        assert_eq!(respond("5"), Some(Bytes::from("3")));
        assert_eq!(respond("1"), None);
        assert_eq!(respond("five"), Some(Bytes::from("255")));
    }
}
