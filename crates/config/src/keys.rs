//! Every configuration key, described once. Environment variables, error hints and the reference page derive from this table.
//!
//! To add a key: read it in `decode.rs`, `entries.rs` or `collections.rs`, add a row here and an example to `config.example.yaml`, and run `make docs`.

/// How a key can be set besides in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyKind {
    /// By a variable, whose text is taken literally.
    Text,
    /// By a variable that holds YAML or JSON: a list or a section.
    Yaml,
    /// Only as part of its list entry.
    Field,
    /// A key of the original rhio: it has no variable, and errors do not suggest it.
    Legacy,
}

/// A configuration key.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct KeyInfo {
    /// The full path, such as `nats.tls.ca` or `nodes[].public_key`.
    pub path: &'static str,
    /// How it can be set.
    pub kind: KeyKind,
    /// The default, in Markdown. A test loads a default that is a single code span.
    pub default: &'static str,
    /// The meaning, in Markdown. Empty for a section that only groups keys.
    pub meaning: &'static str,
}

const fn text(path: &'static str, default: &'static str, meaning: &'static str) -> KeyInfo {
    KeyInfo { path, kind: KeyKind::Text, default, meaning }
}

const fn yaml(path: &'static str, default: &'static str, meaning: &'static str) -> KeyInfo {
    KeyInfo { path, kind: KeyKind::Yaml, default, meaning }
}

const fn field(path: &'static str, default: &'static str, meaning: &'static str) -> KeyInfo {
    KeyInfo { path, kind: KeyKind::Field, default, meaning }
}

const fn section(path: &'static str) -> KeyInfo {
    yaml(path, "", "")
}

const fn legacy(path: &'static str, meaning: &'static str) -> KeyInfo {
    KeyInfo { path, kind: KeyKind::Legacy, default: "none", meaning }
}

/// Every key, under its heading in the reference page.
#[rustfmt::skip]
pub const KEYS: &[(&str, &[KeyInfo])] = &[
    ("Node", &[
        text("name", "none", "This node's [name](#names) in its own status and dashboard."),
        text("config_revision", "none",
            "An opaque label of up to 256 bytes, such as a commit. `/readyz` and the status [report it](#config-revision) once the file is in effect."),
        text("bind_port", "`9102`", "UDP port for peers. `0` picks a free one."),
        text("bind_address", "all", "The only IP address that is bound and advertised for peers."),
        text("http_bind_port", "`3000`", "[HTTP](http-api.md) port. `0` disables HTTP."),
        text("http_bind_address", "all", "Address of the HTTP listener."),
        text("health_format", "`rhio`", "Default format of `/health`: `rhio`, or [`original`](http-api.md#health-in-the-original-format)."),
        section("api"),
        text("api.token", "none", "Bearer token of the [HTTP](http-api.md) routes that change something or return content. Without it they are disabled."),
        text("api.token_file", "none", "[File](#secret-files) with the token."),
        section("ha"),
        text("ha.enabled", "`false`", "Processes with the same key elect a leader; see [high availability](../guides/high-availability.md)."),
        text("network_id", "`rhio-default-network-1`", "Nodes with different ids do not connect."),
        text("private_key_path", "`private-key.txt`",
            "Key file of 64 hex digits, generated with mode 0600 if there is [no other key](#private-key). A path that looks like a key is rejected; prefix it with `./`."),
        text("log_level", "`INFO`",
            "`ERROR`, `WARN`, `INFO`, `DEBUG` or `TRACE` for rhio; `=TRACE` for libraries too; or a filter such as `rhio=INFO,async_nats=DEBUG`."),
        text("log_format", "`text`", "`text`, or `json` for one object per line."),
        text("access", "`known`",
            "Who may read a publication without `allow`: `known` (those in `nodes`) or `open` (any node with this `network_id`)."),
        yaml("tracing", "none", "Enables [tracing](../operations/tracing.md)."),
        text("tracing.otlp_endpoint", "required", "OTLP/HTTP collector."),
        text("tracing.sample", "`1.0`", "Share of batches to trace."),
        yaml("tracing.headers", "none", "Headers for the collector, such as `Authorization`."),
        text("tracing.headers_file", "none", "[File](#secret-files) with one `Name: value` line per header."),
    ]),
    ("Peers and network", &[
        yaml("nodes", "none", "Known peers."),
        field("nodes[].name", "none", "A local [name](#names) for the peer, for `allow`, `node`, commands and status."),
        field("nodes[].public_key", "required", "The peer's public key."),
        field("nodes[].endpoints", "none",
            "`host`, `host:port` or `[IPv6]:port`; the default port is 9102. Names are resolved on every attempt."),
        field("nodes[].max_rate", "unlimited", "Send rate to this peer."),
        section("network"),
        text("network.max_rate", "unlimited", "Send rate to all peers together, such as `500kbit/s` or `2MB/s`."),
        text("network.compression", "`auto`", "Compression of sent messages and objects: `auto` (on slow paths), `always` or `never`."),
        text("network.gossip", "`true`", "Advertise which logs this node holds to those who may read them."),
        text("network.discovery", "`false`",
            "Exchange peer addresses; see [discovery](../guides/discovery-and-relays.md#discovery)."),
        text("network.mdns", "`false`", "Find known peers on the local network."),
        yaml("network.addresses", "none", "This node's public addresses, `host` or `host:port`."),
        yaml("network.relays", "none",
            "[Relay](../guides/discovery-and-relays.md#relays) URLs. Credentials in them are ignored."),
        text("network.relay_ca", "public web PKI roots", "PEM file with the relays' CA."),
        section("forwarding"),
        text("forwarding.enabled", "`true`", "[Forward](../guides/forwarding.md) other authors' data."),
        text("forwarding.valid_for", "`7d`",
            "Validity of this node's forwarding grants, `1s` to `3650d`. `0` forbids forwarding."),
    ]),
    ("NATS", &[
        section("nats"),
        text("nats.endpoint", "`localhost:4222`",
            "[Servers](../guides/nats.md) of one cluster, separated by commas: `host:port`, `nats://` (or `tcp://`), `tls://`, `ws://` or `wss://`. Servers that they advertise are the fallback."),
        yaml("nats.credentials", "none",
            "The login method. Of several, the first in the following order is used, with a warning."),
        text("nats.credentials.username", "none", "User name; requires `password`."),
        text("nats.credentials.username_file", "none", "[File](#secret-files) with the user name."),
        text("nats.credentials.password", "none", "The user's password."),
        text("nats.credentials.password_file", "none", "[File](#secret-files) with the password."),
        text("nats.credentials.token", "none", "Authentication token."),
        text("nats.credentials.token_file", "none", "[File](#secret-files) with the token."),
        text("nats.credentials.nkey", "none", "User seed (`SU…`)."),
        text("nats.credentials.nkey_file", "none", "[File](#secret-files) with the seed."),
        text("nats.credentials.creds_file", "none", "File with a user JWT and seed, as `nsc` writes it."),
        yaml("nats.tls", "none", "Makes TLS mandatory."),
        text("nats.tls.ca", "system CAs", "PEM file with the CA, or the server's self-signed certificate."),
        text("nats.tls.cert", "none", "PEM file with a client certificate; requires `key`."),
        text("nats.tls.key", "none", "PEM file with the client certificate's key."),
        text("nats.tls.handshake_first", "detected", "Start with the TLS handshake."),
        text("nats.inbox_prefix", "`_INBOX`", "Prefix of reply subjects."),
        text("nats.domain", "the server's", "JetStream domain of the streams."),
        section("nats.state"),
        text("nats.state.stream", "`RHIO`",
            "The state stream, created if missing. The next three keys apply only at creation."),
        text("nats.state.replicas", "3 where there is room, else 1",
            "1 to 5; see [stream replicas](../guides/nats.md#stream-replicas)."),
        text("nats.state.storage", "`file`", "`file` or `memory`."),
        text("nats.state.max_bytes", "unlimited, or [automatic](../guides/nats.md#accounts-that-require-a-size-limit)",
            "Size limit, such as `1GiB`; see [sizing](../operations/sizing.md#state-stream)."),
    ]),
    ("S3", &[
        yaml("s3", "none", "Required to publish or subscribe to buckets."),
        text("s3.endpoint", "`http://localhost:9000`", "An HTTP or HTTPS URL, or `file:///path` for folders."),
        text("s3.region", "`AWS_REGION`, `AWS_DEFAULT_REGION`, `eu-central-1`", "Signing region."),
        yaml("s3.credentials", "[credential chain](#s3-credentials)", "Static credentials."),
        text("s3.credentials.access_key", "none", "Access key ID; requires `secret_key`."),
        text("s3.credentials.access_key_file", "none", "[File](#secret-files) with the access key ID."),
        text("s3.credentials.secret_key", "none", "Secret access key."),
        text("s3.credentials.secret_key_file", "none", "[File](#secret-files) with the secret access key."),
        text("s3.credentials.session_token", "none", "Session token of temporary credentials."),
        text("s3.credentials.session_token_file", "none", "[File](#secret-files) with the session token. An empty one means no token."),
        text("s3.ca", "system CAs", "PEM file with the server's CA."),
        text("s3.style", "`path`", "`path` or `virtual-hosted`."),
        text("s3.poll_interval", "[adaptive](../guides/buckets.md#cost-and-delay)", "Fixed time between listings, `100ms` to `1d`."),
        text("s3.settle", "`2s` for folders, `0s` for S3", "Minimum age of an object before it is read, up to `1h`."),
        text("s3.events", "none",
            "NATS subject of MinIO-format bucket notifications. They trigger an immediate check; polling continues."),
        text("s3.encryption", "the bucket's", "Server-side encryption of written objects: `AES256`, `aws:kms` or `aws:kms:dsse`."),
        text("s3.kms_key_id", "none", "KMS key ID, ARN or alias; implies `aws:kms`."),
        text("s3.storage_class", "the bucket's", "Storage class of written objects, such as `STANDARD_IA`."),
        text("s3.part_size", "by object size", "Part size of multipart uploads, `5MiB` to `5GiB`."),
        text("blobs_dir", "`blobs`", "Cache of hash trees."),
        text("blobs_max_size", "`10GiB`", "Size of that cache. The least recently used trees are evicted."),
        section("import"),
        yaml("import.dirs", "none", "Folders that [`rhio.import`](nats-api.md#import) may read."),
        text("import.bucket", "first published bucket",
            "Default bucket for imports, and the bucket for [named blobs](nats-api.md#named-blobs)."),
    ]),
    ("Publications and subscriptions", &[
        section("publish"),
        yaml("publish.nats_subjects", "none",
            "Published subjects. Two filters on one stream must be disjoint or nested."),
        field("publish.nats_subjects[].name", "none", "[Name](#names) in status."),
        field("publish.nats_subjects[].subject", "required", "Subject filter; `*` and `>` are wildcards."),
        field("publish.nats_subjects[].stream", "required", "Source stream."),
        field("publish.nats_subjects[].signatures", "`check`",
            "[Application signatures](../guides/signing.md#enforce-signatures): `check`, `require` or `ignore`."),
        field("publish.nats_subjects[].allow", "per `access`", "The only peers that may read, by name or public key."),
        field("publish.nats_subjects[].max_direct", "`8`",
            "Subscribers [served directly](../guides/forwarding.md#many-subscribers), 1 to 1024."),
        yaml("publish.s3_buckets", "none", "Published buckets. An entry may also be just the name."),
        field("publish.s3_buckets[].name", "none", "As for subjects."),
        field("publish.s3_buckets[].bucket", "required", "Source bucket."),
        field("publish.s3_buckets[].prefix", "none", "Publishes only keys with this [prefix](../guides/buckets.md#prefixes-and-filters)."),
        field("publish.s3_buckets[].exclude", "none", "[Patterns](../guides/buckets.md#prefixes-and-filters) of keys that are not published."),
        field("publish.s3_buckets[].commit_markers", "Spark, Delta and Iceberg",
            "Patterns of [keys that are published after their data](../guides/buckets.md#commit-markers); `[]` turns the ordering off."),
        field("publish.s3_buckets[].allow", "per `access`", "As for subjects."),
        field("publish.s3_buckets[].max_direct", "`8`", "As for subjects."),
        section("subscribe"),
        yaml("subscribe.nats_subjects", "none",
            "Subscribed subjects. Two subscriptions to one author into one stream may overlap, unless they have the same `subject`, different `start`s of which neither is `all`, or different mappings to the same local subjects."),
        field("subscribe.nats_subjects[].name", "none", "[Name](#names) in status and for `rhio pause`, `resume` and `resync`."),
        field("subscribe.nats_subjects[].subject", "required",
            "Subject filter, which may be narrower or wider than the publication's."),
        field("subscribe.nats_subjects[].stream", "required", "Destination stream; it must capture the local subjects."),
        field("subscribe.nats_subjects[].node", "required, or `public_key`", "The author's [name](#names)."),
        field("subscribe.nats_subjects[].public_key", "required, or `node`", "The author's public key."),
        field("subscribe.nats_subjects[].start", "`all`",
            "Where a new subscription begins: `all`, `new`, an RFC 3339 time, or a sequence number of the source stream."),
        field("subscribe.nats_subjects[].local_subject", "`subject`",
            "`subject` with another literal prefix, such as `hamburg.s.>` for `s.>`. It must not overlap `$RHIO.>`, `$JS.>`, `$JSC.>`, `$NRG.>` or `$SYS.>`."),
        field("subscribe.nats_subjects[].missing", "`wait`",
            "`wait` or `skip` when the author is unreachable and no replica has the next message."),
        field("subscribe.nats_subjects[].paused", "`false`", "[Pauses](../guides/control.md#pause-and-resume) the subscription. `rhio resume` does not override it."),
        yaml("subscribe.s3_buckets", "none", "Subscribed buckets."),
        field("subscribe.s3_buckets[].name", "none", "As for subjects."),
        field("subscribe.s3_buckets[].remote_bucket", "required", "The author's bucket."),
        field("subscribe.s3_buckets[].local_bucket", "required, unless `on_demand`", "Destination bucket. Subscriptions that share one need disjoint local keys."),
        field("subscribe.s3_buckets[].fetch", "`all`",
            "`all` stores every object. `on_demand` follows the catalog and stores only [pinned prefixes](../guides/data-sets.md)."),
        field("subscribe.s3_buckets[].fetch.shard", "none", "Another place for `shard`."),
        field("subscribe.s3_buckets[].fetch.shard.among", "required", "As `shard.among`."),
        field("subscribe.s3_buckets[].fetch.shard.copies", "required", "As `shard.copies`."),
        field("subscribe.s3_buckets[].shard", "none", "Stores this node's share of a [group's copies](../guides/data-sets.md)."),
        field("subscribe.s3_buckets[].shard.among", "required", "Names or public keys of up to 64 members. A node that is not listed has no share."),
        field("subscribe.s3_buckets[].shard.copies", "required", "How many members store each object."),
        field("subscribe.s3_buckets[].prefix", "none", "Replicates only the author's keys with this prefix."),
        field("subscribe.s3_buckets[].local_prefix", "none", "The local key is this, followed by the author's whole key."),
        field("subscribe.s3_buckets[].commit_markers", "Spark, Delta and Iceberg",
            "Patterns of [keys that arrive after their data](../guides/buckets.md#commit-markers); `[]` turns the ordering off."),
        field("subscribe.s3_buckets[].node", "required, or `public_key`", "The author's [name](#names)."),
        field("subscribe.s3_buckets[].public_key", "required, or `node`", "The author's public key."),
        field("subscribe.s3_buckets[].deletes", "`keep`", "`keep` or [`follow`](../guides/buckets.md#deletes)."),
        field("subscribe.s3_buckets[].delta", "`true`", "Fetches [only the changed blocks](../guides/buckets.md#delta-transfer) of an object, and reads the others from the destination."),
        field("subscribe.s3_buckets[].paused", "`false`", "As for subjects."),
        field("subscribe.s3_buckets[].require", "none",
            "`valid` holds back objects until the [voters](../guides/validation.md) find them valid. It needs `validation` and `local_bucket`."),
    ]),
    ("Collections and validation", &[
        yaml("collections", "none", "[Collections](../guides/collections.md): records that every member can write."),
        field("collections[].name", "required", "Its [name](#names), the same at every member."),
        field("collections[].members", "none", "Names or public keys of up to 64 members. This node is always a member, and may be listed."),
        field("collections[].former_members", "none", "Retired sites and rotated keys. Their deltas count, but nothing is replicated with them."),
        field("collections[].schema", "none", "JSON Schema for an entity's properties: inline YAML or JSON, or a string of JSON."),
        field("collections[].resolve", "`lww` for all", "The resolver of each property: `lww`, `min`, `max`, `sum`, `union` or `all`."),
        yaml("validation", "none", "Enables [votes on data sets](../guides/validation.md)."),
        yaml("validation.voters", "none", "Names or public keys of up to 64 voters. This node is always a voter, and may be listed."),
        text("validation.subject", "none", "NATS subject of this site's validator. Without it, this node votes only by command."),
        text("validation.timeout", "30 seconds", "Timeout of one request to the validator, `100ms` to `1d`."),
    ]),
    ("Relay", &[
        yaml("relay", "none", "Applies only to `rhio relay`, which admits the peers in `nodes`."),
        text("relay.bind_port", "`9443`", "TCP port."),
        yaml("relay.tls", "none", "Without it the relay serves plain HTTP."),
        text("relay.tls.cert", "required", "PEM file with the certificate chain."),
        text("relay.tls.key", "required", "PEM file with the certificate's key."),
        yaml("relay.urls", "none",
            "The URLs under which nodes list this relay, for [bound logins](../guides/discovery-and-relays.md#logins) through a TLS proxy."),
        text("relay.require_bound_login", "`false`",
            "Refuse logins that another relay could have obtained from a node."),
        text("relay.address_port", "`7842`", "UDP port for address discovery. `0` disables it."),
        text("relay.max_connections", "`1024`", "Concurrent connections."),
        text("relay.max_rate", "unlimited", "Send rate per node. Excess packets are dropped."),
    ]),
    ("Keys of the original rhio", &[
        legacy("s3.watcher_poll_interval_millis",
            "`s3.poll_interval` in milliseconds; `s3.poll_interval` takes precedence."),
        legacy("s3.credentials.security_token", "Alias of `session_token`."),
        legacy("s3.credentials.expiration", "Ignored, with a warning."),
        legacy("protocol", "Has no effect."),
        legacy("protocol.poll_interval_seconds", "Ignored, with a warning."),
        legacy("protocol.resync_interval_seconds", "Ignored, with a warning."),
        legacy("discovery", "Has no effect; see `network.discovery`."),
        legacy("discovery.query_interval_seconds", "Ignored, with a warning."),
    ]),
];

/// Every key.
pub(super) fn all() -> impl Iterator<Item = &'static KeyInfo> {
    KEYS.iter().flat_map(|(_, keys)| keys.iter())
}

/// The names of the current keys directly below a section.
pub(super) fn children(section: &str) -> Vec<&'static str> {
    let child =
        |key: &KeyInfo| key.path.rsplit_once('.').filter(|(parent, _)| *parent == section).map(|(_, name)| name);
    all().filter(|key| key.kind != KeyKind::Legacy).filter_map(child).collect()
}

/// Whether only the original rhio gave the key at this path a meaning.
pub(super) fn is_legacy(path: &str) -> bool {
    all().any(|key| key.kind == KeyKind::Legacy && key.path == path)
}
