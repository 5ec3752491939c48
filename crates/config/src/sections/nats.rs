//! The section `nats`.

use std::path::PathBuf;

use rhio_core::secret::Secret;
use rhio_core::settings::address;
use rhio_core::settings::nats::{
    ClientCert, Credentials, DEFAULT_INBOX_PREFIX, DEFAULT_STATE_STREAM, Endpoint, Leaf, Nats, State, Storage, Tls,
};
use rhio_core::subject::Filter;
use serde_json::json;

use crate::key::{Key, key, keys, raw};
use crate::key_info::Role;
use crate::reader::{Item, Table};
use crate::secrets::Given;
use crate::types::{Choice, Custom, Integer, Raw, Text, extended, nullable};
use crate::{secrets, values};

keys! {
    pub KEYS;
    SECTION: Key = raw("nats", &values::SECTION);
    /// [Servers](../guides/nats.md) of one cluster, separated by commas: `host:port`, `nats://` (or `tcp://`),
    /// `tls://`, `ws://` or `wss://`. Servers that they advertise are the fallback.
    ENDPOINT: Key<Servers> = key("nats.endpoint", &SERVERS).secret().role(Role::Url).default("localhost:4222");
    /// Leaf node ports of the same servers, written like `endpoint`. Only a subscription with `mirror` needs them. They
    /// get the same `tls`, and the same `credentials` unless the address has its own.
    LEAF_ENDPOINT: Key<Servers> = key("nats.leaf_endpoint", &SERVERS).secret().role(Role::Url);
    /// The login method. Of several, the first in the following order is used, with a warning.
    CREDENTIALS: Key = raw("nats.credentials", &values::SECTION);
    /// User name; requires `password`.
    USERNAME: Key = raw("nats.credentials.username", &values::SECRET);
    /// [File](#secret-files) with the user name.
    USERNAME_FILE: Key = raw("nats.credentials.username_file", &values::PATH);
    /// The user's password.
    PASSWORD: Key = raw("nats.credentials.password", &values::SECRET);
    /// [File](#secret-files) with the password.
    PASSWORD_FILE: Key = raw("nats.credentials.password_file", &values::PATH);
    /// Authentication token.
    TOKEN: Key = raw("nats.credentials.token", &values::SECRET);
    /// [File](#secret-files) with the token.
    TOKEN_FILE: Key = raw("nats.credentials.token_file", &values::PATH);
    /// User seed (`SU…`).
    NKEY: Key = raw("nats.credentials.nkey", &values::SECRET);
    /// [File](#secret-files) with the seed.
    NKEY_FILE: Key = raw("nats.credentials.nkey_file", &values::PATH);
    /// File with a user JWT and seed, as `nsc` writes it.
    CREDS_FILE: Key<PathBuf> = key("nats.credentials.creds_file", &values::PATH);
    /// Makes TLS mandatory.
    TLS: Key = raw("nats.tls", &TLS_SECTION).needs_value();
    /// PEM file with the CA, or the server's self-signed certificate.
    TLS_CA: Key<PathBuf> = key("nats.tls.ca", &values::PATH).role(Role::CaFile).default_doc("system CAs");
    /// PEM file with a client certificate; requires `key`.
    TLS_CERT: Key<PathBuf> = key("nats.tls.cert", &values::PATH);
    /// PEM file with the client certificate's key.
    TLS_KEY: Key<PathBuf> = key("nats.tls.key", &values::PATH);
    /// Start with the TLS handshake.
    HANDSHAKE_FIRST: Key<bool> = key("nats.tls.handshake_first", &values::BOOLEAN).default_doc("detected");
    /// Prefix of reply subjects.
    INBOX_PREFIX: Key<String> = key("nats.inbox_prefix", &SUBJECT_PREFIX).default(DEFAULT_INBOX_PREFIX);
    /// JetStream domain of the streams.
    DOMAIN: Key<String> = key("nats.domain", &DOMAIN_NAME).default_doc("the server's");
    STATE: Key = raw("nats.state", &values::SECTION);
    /// The state stream, created if missing. The next three keys apply only at creation.
    STREAM: Key<String> = key("nats.state.stream", &values::STREAM).default(DEFAULT_STATE_STREAM);
    /// 1 to 5; see [stream replicas](../guides/nats.md#stream-replicas).
    REPLICAS: Key<u8> = key("nats.state.replicas", &Integer("a number of replicas", 1, 5))
        .default_doc("3 where there is room, else 1");
    /// `file` or `memory`.
    STORAGE: Key<Storage> = key("nats.state.storage", &STORAGES).default("file");
    /// Size limit, such as `1GiB`; see [sizing](../operations/sizing.md#state-stream).
    MAX_BYTES: Key<u64> = key("nats.state.max_bytes", &values::SIZE)
        .default_doc("unlimited, or [automatic](../guides/nats.md#accounts-that-require-a-size-limit)");
}

pub fn decode(root: &Table) -> (Nats, Option<Leaf>) {
    let table = SECTION.section_or_empty(root);
    let servers = ENDPOINT.value(&table);
    let credentials = CREDENTIALS.section(&table).and_then(credentials);
    if credentials.is_some() && servers.credentials.is_some() {
        table.warning(
            "the credentials in the address are not used, because nats.credentials is set; remove one of them",
        );
    }
    let tls_table = TLS.section(&table);
    let handshake_first = tls_table.as_ref().and_then(|table| HANDSHAKE_FIRST.get(table));
    let mut nats = Nats {
        endpoint: servers.endpoints,
        credentials: credentials.or(servers.credentials),
        tls: tls_table.map(tls),
        inbox_prefix: INBOX_PREFIX.value(&table),
        domain: DOMAIN.get(&table),
        state: state(STATE.section_or_empty(&table)),
    };
    if handshake_first == Some(true) {
        nats.handshake_first();
    }
    // The leaf node port has its own `handshake_first`, which is detected.
    let leaf = LEAF_ENDPOINT.get(&table).map(|it| Leaf { endpoint: it.endpoints, credentials: it.credentials });
    table.done();
    (nats, leaf)
}

fn state(table: Table) -> State {
    let state = State {
        stream: STREAM.value(&table),
        replicas: REPLICAS.get(&table).unwrap_or(0),
        storage: STORAGE.value(&table),
        max_bytes: MAX_BYTES.get(&table),
    };
    table.done();
    state
}

fn credentials(table: Table) -> Option<Credentials> {
    let username = secrets::either(&table, &USERNAME, &USERNAME_FILE).map(Given::text);
    let password = secrets::either(&table, &PASSWORD, &PASSWORD_FILE).map(Given::secret);
    let token = secrets::either(&table, &TOKEN, &TOKEN_FILE).map(Given::secret);
    let nkey = secrets::either(&table, &NKEY, &NKEY_FILE);
    let creds_file = CREDS_FILE.get(&table);

    let mut methods = Vec::new();
    let mut chosen = None;
    match (username, password) {
        (Some(username), Some(password)) => {
            methods.push("username and password");
            chosen = Some(Credentials::UserPassword { username, password });
        }
        (Some(_), None) => table.problem("has a \"username\" but no \"password\", expected both".into()),
        (None, Some(_)) => table.problem("has a \"password\" but no \"username\", expected both".into()),
        (None, None) => {}
    }
    if let Some(token) = token {
        methods.push("token");
        chosen = chosen.or(Some(Credentials::Token(token)));
    }
    if let Some(nkey) = nkey {
        methods.push("nkey");
        // What is not used is not checked either: example files have placeholders there.
        if chosen.is_none() {
            chosen = nkey.parse("an nkey user seed, which starts with SU", nkey_seed).map(Credentials::Nkey);
        }
    }
    if let Some(path) = creds_file {
        methods.push("creds_file");
        chosen = chosen.or(Some(Credentials::CredsFile(path)));
    }
    if let [first, _, ..] = &methods[..] {
        let message =
            format!("has several login methods ({}); only {first} is used, so remove the others", methods.join(", "));
        table.warning(&message);
    }
    table.done();
    chosen
}

fn tls(table: Table) -> Tls {
    let mut tls = Tls { ca: TLS_CA.get(&table), client: None };
    match (TLS_CERT.get(&table), TLS_KEY.get(&table)) {
        (Some(cert), Some(key)) => tls.client = Some(ClientCert { cert, key }),
        (None, None) => {}
        (Some(_), None) => table.problem("has a \"cert\" but no \"key\", expected both".into()),
        (None, Some(_)) => table.problem("has a \"key\" but no \"cert\", expected both".into()),
    }
    table.done();
    tls
}

const STORAGES: Choice<Storage> = Choice(&[("file", Storage::File), ("memory", Storage::Memory)]);

const TLS_SECTION: Raw = Raw {
    schema: |children| extended(nullable(children), json!({"dependencies": {"cert": ["key"], "key": ["cert"]}})),
    ..values::SECTION
};

const SUBJECT_PREFIX: Text<String> = Text {
    expected: "a reply subject prefix such as _INBOX_rhio, without spaces, wildcards or outer dots",
    parse: subject_prefix,
    schema: || json!({"type": "string", "minLength": 1, "pattern": r"^[^\s*>]+$"}),
};

const DOMAIN_NAME: Text<String> = Text {
    expected: "the name of a JetStream domain: no spaces, dots, '*' or '>'",
    parse: domain,
    schema: || json!({"type": "string", "minLength": 1, "pattern": r"^[^\s.*>]+$"}),
};

const SERVERS: Custom<Servers> = Custom {
    expected: "host:port, or a nats://, tls://, ws:// or wss:// address, several separated by commas",
    parse: servers,
    schema: values::non_empty_string,
};

#[derive(Default)]
struct Servers {
    endpoints: Vec<Endpoint>,
    /// Those of the first address that has any.
    credentials: Option<Credentials>,
}

fn servers(item: &Item, expected: &str) -> Option<Servers> {
    let parse = |text: &str| text.split(',').map(|part| address::parse(part.trim())).collect::<Result<Vec<_>, _>>();
    let mut servers = Servers::default();
    for (endpoint, credentials) in item.parse(expected, parse)? {
        let first = servers.endpoints.first().unwrap_or(&endpoint);
        if first.is_websocket() != endpoint.is_websocket() {
            item.problem("mixes WebSocket and TCP addresses, expected one transport for all servers".into());
        } else if first.tls != endpoint.tls {
            let schemes = if first.is_websocket() { "ws:// and wss://" } else { "nats:// and tls://" };
            item.problem(format!(
                "mixes {schemes}, expected one scheme for all servers; nats.tls requires TLS for all"
            ));
        }
        servers.endpoints.push(endpoint);
        servers.credentials = servers.credentials.or(credentials);
    }
    Some(servers)
}

fn nkey_seed(text: &str) -> Result<Secret, &'static str> {
    match nkeys::KeyPair::from_seed(text).map(|key| key.key_pair_type()) {
        Ok(nkeys::KeyPairType::User) => Ok(Secret::new(text)),
        Ok(_) => Err("is an nkey seed of another type"),
        Err(_) => Err("is not an nkey seed"),
    }
}

fn subject_prefix(text: &str) -> Result<String, &'static str> {
    match Filter::parse(text) {
        Ok(_) if text.contains(['*', '>']) => Err("has a wildcard"),
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("is not a valid subject"),
    }
}

fn domain(text: &str) -> Result<String, &'static str> {
    subject_prefix(text).ok().filter(|name| !name.contains('.')).ok_or("is not a valid domain")
}
