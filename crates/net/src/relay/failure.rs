//! Why a node cannot connect to a relay.

use thiserror::Error;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("relay {relay}: {reason}")]
pub struct RelayFailure {
    /// The relay's URL, without credentials.
    pub relay: String,
    pub kind: FailureKind,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The TLS handshake failed: the certificate has expired, is untrusted, or is for another name.
    Tls,
    /// The HTTP proxy did not open a tunnel.
    Proxy,
    /// The relay denied this node's login.
    Refused,
    /// There is no connection, or the server is not a relay.
    Unreachable,
}

impl FailureKind {
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Tls => {
                "renew the relay's certificate, use a host name that it lists, or add its CA to network.relay_ca; check \
                 this host's clock"
            }
            Self::Proxy => {
                "check the proxy's URL and credentials, that it allows CONNECT to the relay's host and port, and that \
                 the relay is running"
            }
            Self::Refused => {
                "add this node's public key (rhio id) to the relay's 'nodes', or, if the relay has \
                 relay.admit_invited, run `rhio join` with an unused token; see also the relay's log"
            }
            Self::Unreachable => {
                "check that the relay is running, its TCP port is open, and its URL in network.relays is right; set \
                 network.proxy if this site needs one"
            }
        }
    }
}
