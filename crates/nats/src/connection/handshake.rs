//! Detects a server with `handshake_first`, which sends nothing until the client has started the TLS handshake.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// How long the usual order is tried alone. A server logs an error for a handshake that it does not expect.
const HEAD_START: Duration = Duration::from_millis(500);

/// What a failed attempt shows about the server.
pub(crate) trait Failure {
    /// The server closed the connection without sending anything.
    fn is_closed_without_data(&self) -> bool;
    /// The server responded to the handshake in TLS.
    fn is_from_tls_server(&self) -> bool;
}

/// Whether this error of rustls means that the peer sent something other than TLS.
pub(crate) fn is_plain_text(reason: &str) -> bool {
    reason.contains("corrupt message")
}

/// Runs `info_first`, and `tls_first` beside it if the server sends nothing. The error is that of `info_first`, unless
/// the other attempt has reached a TLS server.
pub(crate) async fn either<T, E: Failure>(
    info_first: impl Future<Output = Result<T, E>>,
    tls_first: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let mut info_first = pin!(info_first);
    let mut tls_first = pin!(tls_first);
    let counts = |outcome: &Result<T, E>| outcome.as_ref().err().is_none_or(E::is_from_tls_server);
    let usual = match timeout(HEAD_START, &mut info_first).await {
        Ok(usual) => usual,
        Err(_) => tokio::select! {
            biased;
            usual = &mut info_first => usual,
            other = &mut tls_first => return if counts(&other) { other } else { info_first.await },
        },
    };
    if !usual.as_ref().is_err_and(E::is_closed_without_data) {
        return usual;
    }
    let other = tls_first.await;
    if counts(&other) { other } else { usual }
}
