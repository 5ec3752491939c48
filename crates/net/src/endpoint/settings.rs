//! Settings of the QUIC endpoint.

use std::net::{IpAddr, Ipv4Addr};

use rhio_core::settings::net::Compression;
use rustls_pki_types::CertificateDer;

pub use crate::congestion::LibraryController; // alias

/// How this node takes part in the network. The default is directly, as fast as it can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transport {
    /// The address of every UDP socket; `None` for all addresses of the host.
    pub bind_address: Option<IpAddr>,
    /// Whether batches are made smaller before they are sent.
    pub compression: Compression,
    /// Addresses of relays, `https://…`, by which nodes reach each other that can't do so directly.
    pub relays: Vec<String>,
    /// Who vouches for the relays, besides the authorities that browsers know.
    pub relay_roots: Vec<CertificateDer<'static>>,
}

impl Transport {
    /// The defaults, on 127.0.0.1 only.
    pub fn loopback() -> Self {
        Self { bind_address: Some(Ipv4Addr::LOCALHOST.into()), ..Self::default() }
    }
}
