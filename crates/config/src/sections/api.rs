//! The section `api`.

use std::path::{Path, PathBuf};

use rhio_core::secret::Secret;

use super::{TlsFiles, tls_files};
use crate::key::{Key, key, keys, raw};
use crate::reader::Table;
use crate::{secrets, values};

keys! {
    pub KEYS;
    SECTION: Key = raw("api", &values::SECTION);
    /// Bearer token of the [HTTP](http-api.md) and [NATS](nats-api.md) APIs. Without it, what needs a token is open only
    /// to the `rhio` command with the node's key.
    TOKEN: Key = raw("api.token", &values::SECRET);
    /// [File](#secret-files) with the token.
    TOKEN_FILE: Key = raw("api.token_file", &values::PATH);
    /// [Require the token](../guides/securing.md) for status, listings and NATS requests too. Probes and `/metrics`
    /// stay open.
    REQUIRE_TOKEN: Key<bool> = key("api.require_token", &values::BOOLEAN)
        .default_doc("on, except for imports and collections over NATS")
        .needs_value();
    /// Serve HTTPS instead of HTTP on `http_bind_port`. Both files are re-read when they change.
    TLS: Key = raw("api.tls", &values::SECTION).needs_value();
    /// PEM file with the certificate chain.
    TLS_CERT: Key<PathBuf> = key("api.tls.cert", &values::PATH).required();
    /// PEM file with the certificate's key.
    TLS_KEY: Key<PathBuf> = key("api.tls.key", &values::PATH).required();
}

pub struct Api {
    pub token: Option<Secret>,
    pub token_file: Option<PathBuf>,
    pub require_token: bool,
    pub is_strict: bool,
    pub tls: Option<TlsFiles>,
}

pub fn decode(root: &Table) -> Api {
    let table = SECTION.section_or_empty(root);
    let token = secrets::either(&table, &TOKEN, &TOKEN_FILE);
    let configured = REQUIRE_TOKEN.configured(&table);
    let is_strict = configured == Some(true);
    if is_strict && token.is_none() {
        REQUIRE_TOKEN.problem(&table, "needs api.token or api.token_file".into());
    }
    let require_token = configured != Some(false);
    let tls = TLS.section(&table).and_then(|table| tls_files(table, &TLS_CERT, &TLS_KEY));
    table.done();
    let expected = "a bearer token, such as the output of `openssl rand -hex 32`";
    let token_file = token.as_ref().and_then(secrets::Given::path);
    Api {
        token_file,
        token: token.and_then(|token| token.parse(expected, bearer_token)),
        require_token,
        is_strict,
        tls,
    }
}

/// The token in an `api.token_file`, if it has a valid one.
pub fn read_api_token(path: &Path) -> Option<Secret> {
    bearer_token(secrets::read(path).ok()?.trim()).ok()
}

fn bearer_token(text: &str) -> Result<Secret, &'static str> {
    match text {
        "" => Err("is empty"),
        _ if text.trim() != text || !text.bytes().all(|b| b == b' ' || b.is_ascii_graphic()) => {
            Err("cannot be sent in an HTTP header")
        }
        _ => Ok(Secret::new(text)),
    }
}
