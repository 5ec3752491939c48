//! The certificate of a listener, for `api.tls` and `relay.tls`.

use std::path::PathBuf;

use crate::key::Key;
use crate::reader::Table;

/// Where a server's certificate is. Both files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// PEM file with the certificate chain, leaf first.
    pub cert: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
}

pub fn decode(table: Table, cert: &Key<PathBuf>, key: &Key<PathBuf>) -> Option<TlsFiles> {
    let cert = cert.get(&table);
    let key = key.get(&table);
    table.done();
    Some(TlsFiles { cert: cert?, key: key? })
}
