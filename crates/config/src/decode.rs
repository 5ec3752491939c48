//! From a tree to a [`Config`]. Whatever is wrong is noted with its place; what is returned then is of no use.

use std::path::PathBuf;
use std::time::Duration;

use http::header::{HeaderName, HeaderValue};
use rhio_core::settings::address;
use rhio_core::subject::Filter;
use url::Url;

use rhio_core::settings::traces::Sample;

use super::network::{bind_address, parse_node_endpoint};
use super::reader::{Item, Notes, Table};
use super::secrets::Given;
use super::tree::Node as Tree;
use super::units::{duration, parse_rate, parse_size, short_time, validity};
use super::values::{BUCKET, NODE_ADDRESS, PATH, RATE, STREAM, bucket_name, choice, name, path, stream_name, switch};
use super::*;

const PREFIX: &str = "a reply subject prefix such as _INBOX_rhio, without spaces, wildcards or outer dots";
const DOMAIN: &str = "the name of a JetStream domain: no spaces, dots, '*' or '>'";
const SIZE: &str = "a size of at least 1MiB, such as 512Mi, 1GB or 1073741824";
const TEXT: &str = "text";
const REVISION: &str = "one line of text, such as a commit or a checksum";
const MAX_REVISION_LEN: usize = 256;

/// `defaults` has the values of the keys that the tree lacks.
pub(super) fn config(notes: &Notes, root: &Tree, defaults: Config) -> Config {
    let mut config = defaults;
    let Some(table) = Table::root(notes, root) else { return config };
    config.name = name(&table);
    config.revision = table.get("config_revision").and_then(|item| item.parse(REVISION, revision));
    if let Some(port) = table.get("bind_port").and_then(|item| item.number(0, 65535, "a UDP port")) {
        config.bind_port = port as u16;
    }
    if let Some(port) = table.get("http_bind_port").and_then(|item| item.number(0, 65535, "a TCP port")) {
        config.http_bind_port = port as u16;
    }
    let address = "an IP address such as \"127.0.0.1\" or \"::\"";
    config.bind_address = table.get("bind_address").and_then(|item| item.parse(address, bind_address)).flatten();
    config.http_bind_address =
        table.get("http_bind_address").and_then(|item| item.parse(address, str::parse::<std::net::IpAddr>));
    let formats = [("rhio", HealthFormat::Rhio), ("original", HealthFormat::Original)];
    set(&mut config.health_format, table.get("health_format").and_then(|item| choice(&item, &formats)));
    config.api_token = section(&table, "api").and_then(api_token);
    if let Some(section) = section(&table, "ha") {
        set(&mut config.ha_enabled, section.get("enabled").and_then(|item| switch(&item)));
        section.done();
    }
    set(&mut config.network_id, table.get("network_id").and_then(|item| item.verbatim().parse(TEXT, not_empty)));
    set(&mut config.private_key_path, table.get("private_key_path").and_then(path));
    let level =
        "ERROR, WARN, INFO, DEBUG or TRACE, \"=TRACE\" for everything, or a filter like \"rhio=INFO,async_nats=DEBUG\"";
    let read_level = |text: &str| crate::logging::LogFilter::parse(text).map(|_| text.to_owned());
    set(&mut config.log_level, table.get("log_level").and_then(|item| item.parse(level, read_level)));
    let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
    set(&mut config.log_format, table.get("log_format").and_then(|item| choice(&item, &formats)));
    let accesses = [("known", Access::Known), ("open", Access::Open)];
    set(&mut config.access, table.get("access").and_then(|item| choice(&item, &accesses)));
    if let Some(section) = section(&table, "forwarding") {
        config.forwarding = forwarding(section);
    }
    set(&mut config.blobs_dir, table.get("blobs_dir").and_then(path));
    set(&mut config.blobs_max_size, table.get("blobs_max_size").and_then(|item| item.parse(SIZE, parse_size)));
    if let Some(section) = section(&table, "network") {
        config.network = network(section);
    }
    if let Some(section) = section(&table, "relay") {
        config.relay = relay(section);
    }
    if let Some(section) = section(&table, "nats") {
        config.nats = nats(section);
    }
    config.s3 = section(&table, "s3").map(|section| s3(notes, section));
    if let Some(section) = section(&table, "import") {
        config.import = import(&section);
        section.done();
    }
    config.tracing = section(&table, "tracing").and_then(tracing);
    config.nodes = table.get("nodes").map(|item| entries::nodes(notes, &item)).unwrap_or_default();
    let mut context = entries::Context::new(notes, &config.nodes, &config.nats.state.stream, config.name.as_deref());
    config.collections =
        table.get("collections").map(|item| collections::collections(&context, &item)).unwrap_or_default();
    config.validation = section(&table, "validation").map(|section| collections::validation(&context, section));
    context.has_validation = config.validation.is_some();
    for Collection { name, .. } in config.all_collections() {
        let [view, deltas, index] = rhio_crdt::names::streams(&name);
        let streams = [(view.0, true), (deltas.0, false), (index.0, false)];
        context.collection_streams.extend(streams.map(|(stream, is_view)| (stream, (name.clone(), is_view))));
    }
    config.publish = section(&table, "publish").map(|section| context.publish(section)).unwrap_or_default();
    config.subscribe = section(&table, "subscribe").map(|section| context.subscribe(section)).unwrap_or_default();
    let stores = config.subscribe.s3_buckets.iter().any(|entry| entry.local_bucket.is_some());
    if config.s3.is_none() && (stores || !config.publish.s3_buckets.is_empty()) {
        notes.warning(&table.at().origin, "s3", "is missing, so no bucket is replicated; add an s3 section".into());
    }
    let gone = "peers push changes, so rhio does not poll them";
    for (key, inner) in [
        ("protocol", &["poll_interval_seconds", "resync_interval_seconds"][..]),
        ("discovery", &["query_interval_seconds"]),
    ] {
        if let Some(section) = section(&table, key) {
            inner.iter().for_each(|key| section.accept(key, gone));
            section.done();
        }
    }
    table.done();
    config
}

fn set<T>(target: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *target = value;
    }
}

fn section<'a>(table: &Table<'a>, key: &'static str) -> Option<Table<'a>> {
    // What stands in place of a section may be an address or a key with a secret in it.
    let item = table.get_secret(key)?;
    match keys::children(&item.at().key).join(", ").as_str() {
        "" => item.table("a section"),
        keys => item.table(&format!("a section with \"key: value\" lines for {keys}")),
    }
}

fn api_token(table: Table) -> Option<Secret> {
    let token = secrets::either(&table, "token", "token_file");
    table.done();
    token?.parse("a bearer token, such as the output of `openssl rand -hex 32`", |text| match text {
        "" => Err("is empty"),
        _ if text.trim() != text || !text.bytes().all(|b| b == b' ' || b.is_ascii_graphic()) => {
            Err("cannot be sent in an HTTP header")
        }
        _ => Ok(Secret::new(text)),
    })
}

fn network(table: Table) -> Network {
    let relays = table.get("relays").map(|item| item.list("a list of relay URLs")).unwrap_or_default();
    let addresses = table.get("addresses").map(|item| item.list("a list of addresses")).unwrap_or_default();
    let default = Network::default();
    let compressions = [("auto", Compression::Auto), ("always", Compression::Always), ("never", Compression::Never)];
    let network = Network {
        gossip: table.get("gossip").and_then(|item| switch(&item)).unwrap_or(default.gossip),
        discovery: table.get("discovery").and_then(|item| switch(&item)).unwrap_or(default.discovery),
        mdns: table.get("mdns").and_then(|item| switch(&item)).unwrap_or(default.mdns),
        addresses: addresses.iter().filter_map(|item| item.parse(NODE_ADDRESS, parse_node_endpoint)).collect(),
        relays: relays.iter().filter_map(relay_url).collect(),
        relay_ca: table.get("relay_ca").and_then(path),
        compression: table.get("compression").and_then(|item| choice(&item, &compressions)).unwrap_or_default(),
        max_rate: table.get("max_rate").and_then(|item| item.parse(RATE, parse_rate)),
    };
    table.done();
    network
}

fn relay(table: Table) -> Relay {
    let mut relay = Relay::default();
    if let Some(port) = table.get("bind_port").and_then(|item| item.number(1, 65535, "a TCP port")) {
        relay.bind_port = port as u16;
    }
    if let Some(port) = table.get("address_port").and_then(|item| item.number(0, 65535, "a UDP port")) {
        relay.address_port = port as u16;
    }
    if let Some(section) = section(&table, "tls") {
        match (section.require("cert", PATH).and_then(path), section.require("key", PATH).and_then(path)) {
            (Some(cert), Some(key)) => relay.tls = Some(RelayTls { cert, key }),
            _ => relay.tls = None,
        }
        section.done();
    }
    let urls = table.get("urls").map(|item| item.list("a list of relay URLs")).unwrap_or_default();
    relay.urls = urls.iter().filter_map(relay_url).collect();
    if let Some(item) = table.get("require_bound_login") {
        set(&mut relay.require_bound_login, switch(&item));
        if relay.require_bound_login && relay.tls.is_none() && urls.is_empty() {
            item.problem("needs relay.tls or relay.urls; without them no node can log in".to_owned());
        }
    }
    let most = table.get("max_connections").and_then(|item| item.number(1, 100_000, "a number of connections"));
    set(&mut relay.max_connections, most.map(|most| most as usize));
    relay.max_rate = table.get("max_rate").and_then(|item| item.parse(RATE, parse_rate));
    table.done();
    relay
}

/// A relay's address is logged and shown in the status, so it keeps no credentials. A relay admits nodes by their keys.
fn relay_url(item: &Item) -> Option<String> {
    item.parse("the address of a relay, such as \"https://relay.example.org\"", |text| {
        let mut url = Url::parse(text).map_err(|_| "is not a URL")?;
        if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
            return Err("is not an http:// or https:// URL");
        }
        if !text.contains('@') {
            return Ok(text.to_owned());
        }
        if url.set_username("").and(url.set_password(None)).is_err() || url.as_str().contains('@') {
            return Err("contains credentials, which relays do not use");
        }
        item.warning(
            "the credentials in the address are ignored, because relays authenticate nodes by public key; remove them",
        );
        Ok(url.into())
    })
}

fn nats(table: Table) -> Nats {
    let mut nats = Nats::default();
    let mut in_address = None;
    if let Some(item) = table.get_secret("endpoint") {
        let expected = "host:port, or a nats://, tls://, ws:// or wss:// address, several separated by commas";
        let read = |text: &str| text.split(',').map(|part| address::parse(part.trim())).collect::<Result<Vec<_>, _>>();
        let mut first = None;
        for (endpoint, user) in item.parse(expected, read).unwrap_or_default() {
            if first.is_none() {
                nats.endpoint.clear();
            }
            let (is_websocket, tls) = *first.get_or_insert((endpoint.is_websocket(), endpoint.tls));
            if is_websocket != endpoint.is_websocket() {
                item.problem("mixes WebSocket and TCP addresses, expected one transport for all servers".into());
            } else if tls != endpoint.tls {
                let schemes = if is_websocket { "ws:// and wss://" } else { "nats:// and tls://" };
                item.problem(format!(
                    "mixes {schemes}, expected one scheme for all servers; nats.tls requires TLS for all"
                ));
            }
            nats.endpoint.push(endpoint);
            in_address = in_address.or(user);
        }
    }
    nats.credentials = section(&table, "credentials").and_then(credentials);
    match (in_address, &nats.credentials) {
        (Some(_), Some(_)) => {
            table.warning(
                "the credentials in the address are not used, because nats.credentials is set; remove one of them",
            );
        }
        (in_address @ Some(_), None) => nats.credentials = in_address,
        (None, _) => {}
    }
    if let Some(section) = section(&table, "tls") {
        if section.get("handshake_first").and_then(|item| switch(&item)) == Some(true) {
            nats.handshake_first();
        }
        nats.tls = Some(tls(section));
    }
    set(&mut nats.inbox_prefix, table.get("inbox_prefix").and_then(|item| item.parse(PREFIX, subject_prefix)));
    nats.domain = table.get("domain").and_then(|item| item.parse(DOMAIN, domain));
    if let Some(section) = section(&table, "state") {
        set(&mut nats.state.stream, section.get("stream").and_then(|item| item.parse(STREAM, stream_name)));
        if let Some(replicas) = section.get("replicas").and_then(|item| item.number(1, 5, "a number of replicas")) {
            nats.state.replicas = replicas as u8;
        }
        let storages = [("file", Storage::File), ("memory", Storage::Memory)];
        set(&mut nats.state.storage, section.get("storage").and_then(|item| choice(&item, &storages)));
        nats.state.max_bytes = section.get("max_bytes").and_then(|item| item.parse(SIZE, parse_size));
        section.done();
    }
    table.done();
    nats
}

fn credentials(table: Table) -> Option<Credentials> {
    let username = secrets::either(&table, "username", "username_file").map(Given::text);
    let password = secrets::either(&table, "password", "password_file").map(Given::secret);
    let token = secrets::either(&table, "token", "token_file").map(Given::secret);
    let nkey = secrets::either(&table, "nkey", "nkey_file");
    let creds_file = table.get("creds_file").and_then(path);

    let mut ways = Vec::new();
    let mut chosen = None;
    match (username, password) {
        (Some(username), Some(password)) => {
            ways.push("username and password");
            chosen = Some(Credentials::UserPassword { username, password });
        }
        (Some(_), None) => table.problem("has a \"username\" but no \"password\", expected both".into()),
        (None, Some(_)) => table.problem("has a \"password\" but no \"username\", expected both".into()),
        (None, None) => {}
    }
    if let Some(token) = token {
        ways.push("token");
        chosen = chosen.or(Some(Credentials::Token(token)));
    }
    if let Some(nkey) = nkey {
        ways.push("nkey");
        // What is not used is not checked either: example files have placeholders there.
        if chosen.is_none() {
            let seed = |text: &str| nkey_seed(text).map(|()| Secret::new(text));
            chosen = nkey.parse("an nkey user seed, which starts with SU", seed).map(Credentials::Nkey);
        }
    }
    if let Some(path) = creds_file {
        ways.push("creds_file");
        chosen = chosen.or(Some(Credentials::CredsFile(path)));
    }
    if let [first, _, ..] = &ways[..] {
        let message =
            format!("has several login methods ({}); only {first} is used, so remove the others", ways.join(", "));
        table.warning(&message);
    }
    table.done();
    chosen
}

fn nkey_seed(text: &str) -> Result<(), &'static str> {
    match nkeys::KeyPair::from_seed(text).map(|key| key.key_pair_type()) {
        Ok(nkeys::KeyPairType::User) => Ok(()),
        Ok(_) => Err("is an nkey seed of another type"),
        Err(_) => Err("is not an nkey seed"),
    }
}

fn tls(table: Table) -> Tls {
    let mut tls = Tls { ca: table.get("ca").and_then(path), client: None };
    match (table.get("cert").and_then(path), table.get("key").and_then(path)) {
        (Some(cert), Some(key)) => tls.client = Some(ClientCert { cert, key }),
        (None, None) => {}
        (Some(_), None) => table.problem("has a \"cert\" but no \"key\", expected both".into()),
        (None, Some(_)) => table.problem("has a \"key\" but no \"cert\", expected both".into()),
    }
    table.done();
    tls
}

fn s3(notes: &Notes, table: Table) -> S3 {
    let mut s3 = S3::default();
    let expected = "http://host:port, https://host:port, or file:///path/to/a/folder";
    set(&mut s3.endpoint, table.get_secret("endpoint").and_then(|item| item.parse(expected, s3_endpoint)));
    s3.ca = table.get("ca").and_then(path);
    let styles = [("path", true), ("virtual-hosted", false)];
    set(&mut s3.path_style, table.get("style").and_then(|item| choice(&item, &styles)));
    s3.events = table.get("events").and_then(|item| item.parse("a NATS subject", Filter::parse));
    let region = table.get("region").and_then(|item| item.parse(TEXT, not_empty));
    set(&mut s3.region, region.or_else(|| notes.aws_region.clone()));
    if let Some(section) = section(&table, "credentials") {
        let access_key = secrets::either(&section, "access_key", "access_key_file").map(Given::text);
        let secret_key = secrets::either(&section, "secret_key", "secret_key_file").map(Given::secret);
        let session_token = secrets::either(&section, "session_token", "session_token_file").and_then(Given::optional);
        let security_token = secrets::inline(&section, "security_token").map(Given::secret);
        section.accept("expiration", "the S3 server enforces the expiry");
        match (access_key, secret_key) {
            (Some(access_key), Some(secret_key)) => {
                let session_token = session_token.or(security_token);
                s3.credentials = Some(S3Credentials { access_key, secret_key, session_token });
            }
            (None, None) => {}
            _ => section.problem("has only one of \"access_key\" and \"secret_key\", expected both".into()),
        }
        section.done();
    }
    let interval = table
        .get("poll_interval")
        .and_then(|item| item.parse("a duration from 100ms to 1d, such as 5s or 1m30s", duration));
    let old = table.get("watcher_poll_interval_millis").and_then(|item| item.number(1, 86_400_000, "milliseconds"));
    let old = old.map(|millis| Duration::from_millis(millis.max(100)));
    s3.poll_interval = interval.or(old);
    s3.settle = table.get("settle").and_then(|item| item.parse("a duration from 0s to 1h, such as 2s", short_time));
    super::s3::write_options(&table, &mut s3);
    table.done();
    s3
}

fn forwarding(table: Table) -> Forwarding {
    let mut forwarding = Forwarding::default();
    set(&mut forwarding.enabled, table.get("enabled").and_then(|item| switch(&item)));
    let expected = "a duration from 1s to 3650d, such as 7d, or 0 to forbid forwarding";
    set(&mut forwarding.valid_for, table.get("valid_for").and_then(|item| item.parse(expected, validity)));
    table.done();
    forwarding
}

fn import(table: &Table) -> Import {
    let dirs = table.get("dirs").map(|item| item.list("a list of folders")).unwrap_or_default();
    Import {
        dirs: dirs.into_iter().filter_map(path).collect(),
        bucket: table.get("bucket").and_then(|item| item.parse(BUCKET, bucket_name)),
    }
}

fn tracing(table: Table) -> Option<Tracing> {
    let expected = "the URL of an OTLP/HTTP collector, such as \"http://collector:4318\"";
    let otlp_endpoint = table.get_secret("otlp_endpoint");
    if otlp_endpoint.is_none() {
        table.problem(format!("has no \"otlp_endpoint\", expected {expected}"));
    }
    let otlp_endpoint = otlp_endpoint.and_then(|item| item.parse(expected, otlp_url));
    let sample =
        table.get("sample").and_then(|item| item.parse("a sampling ratio from 0 to 1, such as 0.1", str::parse));
    let headers = match secrets::either(&table, "headers", "headers_file") {
        None | Some(Given::Invalid) => Vec::new(),
        Some(Given::Inline(item)) => {
            let headers = item.table("headers and their values").map(|headers| headers.all_secret());
            headers.unwrap_or_default().into_iter().filter_map(|(name, item)| header(name, &item)).collect()
        }
        Some(file) => file.parse("one \"Name: value\" line for each header", header_lines).unwrap_or_default(),
    };
    table.done();
    Some(Tracing { otlp_endpoint: otlp_endpoint?, sample: sample.unwrap_or(Sample::ALL), headers })
}

fn header(name: &str, item: &Item) -> Option<(String, Secret)> {
    if let Err(why) = check_header_name(name) {
        item.problem(why.into());
    }
    Some((name.to_owned(), item.parse("an HTTP header value", header_value)?))
}

fn header_lines(text: &str) -> Result<Vec<(String, Secret)>, String> {
    let header = |(number, line): (usize, &str)| {
        let (name, value) = line.split_once(':').ok_or_else(|| format!("has no colon in line {number}"))?;
        check_header_name(name.trim()).map_err(|why| format!("has a name in line {number} that {why}"))?;
        let value = header_value(value.trim()).map_err(|why| format!("has a value in line {number} that {why}"))?;
        Ok((name.trim().to_owned(), value))
    };
    (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()).map(header).collect()
}

fn check_header_name(name: &str) -> Result<(), &'static str> {
    match name.parse::<HeaderName>() {
        Err(_) => Err("is not a valid HTTP header name"),
        Ok(own) if is_own_header(&own) => Err("is a header that rhio sets itself; remove it"),
        Ok(_) => Ok(()),
    }
}

/// Whether a header is for rhio itself to set.
fn is_own_header(name: &HeaderName) -> bool {
    ["content-type", "content-length", "content-encoding", "transfer-encoding", "host"].contains(&name.as_str())
}

fn header_value(text: &str) -> Result<Secret, &'static str> {
    HeaderValue::from_str(text).map(|_| Secret::new(text)).map_err(|_| "contains a control character")
}

fn otlp_url(text: &str) -> Result<String, &'static str> {
    let url = Url::parse(text).map_err(|_| "is not a URL")?;
    if !matches!(url.scheme(), "http" | "https") || !url.has_host() {
        return Err("is not an http:// or https:// URL");
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("contains credentials, which belong under tracing.headers");
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err("has a query or a fragment");
    }
    Ok(text.trim_end_matches('/').to_owned())
}

fn not_empty(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("is empty") } else { Ok(text.to_owned()) }
}

fn revision(text: &str) -> Result<String, String> {
    if text.len() > MAX_REVISION_LEN {
        Err(format!("is longer than {MAX_REVISION_LEN} bytes"))
    } else if text.contains(char::is_control) {
        Err("contains a control character".to_owned())
    } else {
        Ok(text.to_owned())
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
    if text.contains('.') {
        Err("is not a valid domain")
    } else {
        subject_prefix(text).map_err(|_| "is not a valid domain")
    }
}

fn s3_endpoint(text: &str) -> Result<S3Endpoint, &'static str> {
    if let Some(path) = text.strip_prefix("file://") {
        let path = PathBuf::from(path);
        return if path.is_absolute() { Ok(S3Endpoint::Folder(path)) } else { Err("has no absolute path") };
    }
    let host = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match host.map(|host| host.strip_suffix('/').unwrap_or(host)) {
        None => Err("has a missing or unsupported scheme"),
        Some(host) if host.is_empty() || host.contains(char::is_whitespace) => Err("has no host"),
        Some(host) if host.contains('@') => Err("contains credentials, which belong under s3.credentials"),
        Some(_) => Ok(S3Endpoint::Server(text.strip_suffix('/').unwrap_or(text).to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::tree::{self, Origin};
    use super::*;

    /// Opens every described key as a section and as a list of sections, so the decoder asks for all that is below it.
    #[test]
    fn the_decoder_reads_exactly_the_keys_that_are_described() {
        let notes = Notes::default();
        for key in keys::all() {
            for leaf in ["{}", "[{}]"] {
                let text = key.path.rsplit('.').fold(leaf.to_owned(), |inner, name| match name.strip_suffix("[]") {
                    Some(list) => format!("{{{list}: [{inner}]}}"),
                    None => format!("{{{name}: {inner}}}"),
                });
                config(&notes, &tree::parse(&text, Origin::File).unwrap(), Config::default());
            }
        }
        let read: BTreeSet<String> = notes.asked.take().iter().map(|path| path.replace("[0]", "[]")).collect();
        let described: BTreeSet<String> = keys::all().map(|key| key.path.to_owned()).collect();
        let different: Vec<_> = read.symmetric_difference(&described).collect();
        assert!(different.is_empty(), "in only one of decode.rs and keys.rs: {different:?}");
    }
}
