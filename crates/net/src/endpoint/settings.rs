//! Settings of the QUIC endpoint.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use rhio_core::settings::net::Compression;
use rustls_pki_types::CertificateDer;

use crate::relay::tunnel::HttpProxy;

/// The default is all addresses of the host, without relays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transport {
    /// The address of every UDP socket; `None` for all addresses of the host.
    pub bind_address: Option<IpAddr>,
    pub compression: Compression,
    /// Traffic is billed by the byte, so connections have rare keep-alives, and silent peers are dialled rarely.
    pub metered: bool,
    /// URLs of the relays that connect nodes without a direct path.
    pub relays: Vec<String>,
    /// CA certificates for the relays, in addition to the public roots.
    pub relay_roots: Vec<CertificateDer<'static>>,
    /// The HTTP proxy of each item of `relays` that has one.
    pub proxies: BTreeMap<String, HttpProxy>,
}

impl Transport {
    pub fn loopback() -> Self {
        Self { bind_address: Some(Ipv4Addr::LOCALHOST.into()), ..Self::default() }
    }
}
