//! Authenticates a client, and finds out whether its login is bound to this relay.

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::{SinkExt as _, StreamExt as _};
use rhio_core::id::PublicKey;
use rhio_core::wire::relay::{CHALLENGE_LEN, DecodeError, challenge, verify_challenge};
use rhio_net::relay::login::{ProtocolVersion, verify_session, verify_url};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio_util::either::Either;
use tokio_websockets::Message;

use super::handshake::{Stream, Upgraded};

/// What a client's signature covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// Its TLS session with this relay.
    Tls,
    /// One of this relay's URLs.
    Url,
    /// Only a challenge, which another relay may have passed on to the node.
    Unbound,
}

impl Binding {
    /// The value of the `login` field in logs.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tls => "tls",
            Self::Url => "url",
            Self::Unbound => "unbound",
        }
    }
}

/// The client's key, or `None` if its signature covers none of `urls`. The client still waits for the decision.
pub(super) async fn authenticate(upgraded: &mut Upgraded, urls: &[String]) -> Result<Option<(PublicKey, Binding)>> {
    let Upgraded { socket, version, auth_header } = upgraded;
    let session = |label: &[u8], context: &[u8]| export(socket.get_ref(), label, context);
    if let Some(node) = auth_header.as_ref().and_then(|header| verify_session(header.as_bytes(), session)) {
        return Ok(Some((node, Binding::Tls)));
    }
    let mut random = [0; CHALLENGE_LEN];
    SystemRandom::new().fill(&mut random).map_err(|_| anyhow!("failed to generate a random challenge"))?;
    socket.send(Message::binary(challenge(&random))).await?;
    let response = socket.next().await.context("client disconnected during the handshake")??;
    ensure!(response.is_binary(), "client sent a non-binary handshake response");
    if *version < ProtocolVersion::V3 {
        return Ok(Some((verify_challenge(response.as_payload(), &random)?, Binding::Unbound)));
    }
    match verify_url(response.as_payload(), &random, urls) {
        Err(DecodeError::Signature) => Ok(None),
        verified => Ok(Some((verified?, Binding::Url))),
    }
}

/// Keying material of a TLS 1.3 session. In TLS 1.2, a man in the middle can give two sessions the same (RFC 7627).
fn export(stream: &Stream, label: &[u8], context: &[u8]) -> Option<[u8; 32]> {
    let Either::Right(tls) = stream else { return None };
    let (_, session) = tls.get_ref();
    if session.protocol_version()? != rustls::ProtocolVersion::TLSv1_3 {
        return None;
    }
    session.export_keying_material([0; 32], label, Some(context)).ok()
}
