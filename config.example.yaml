# Example rhio configuration. Every key is commented out and shows its default or an example value.
# Full reference: docs/reference/configuration.md
#
# rhio reads the file given with --config, else ./config.yaml, else $XDG_CONFIG_HOME/rhio/config.yaml
# (~/.config/rhio/config.yaml), else rhio/config.yaml in $XDG_CONFIG_DIRS. Without a file it uses the defaults.
#
# Precedence: command-line option, environment variable, this file. A variable is RHIO_ plus the key, with two underscores
# between levels: RHIO_BIND_PORT=9103, RHIO_NATS__CREDENTIALS__PASSWORD=secret. Lists and sections are YAML or JSON:
# RHIO_NODES='[{public_key: "…", endpoints: ["host:9102"]}]'.
#
# Changes apply within seconds or on SIGHUP. A restart is needed for ports, bind addresses, network_id, private_key_path,
# blobs_dir, blobs_max_size, index_max_size, log_format, ha, and network.relays, relay_ca, compression, proxy and metered.
#
# Durations: 500ms, 1m30s, 7d. Sizes: 512Mi, 1GB (2^30 bytes, as in NATS), 1G (10^9). Rates: 10Mbit/s, 100Mbps, 2MB/s, 10MiB/s.
# Put secrets in single quotes, so that YAML does not interpret characters such as ! & * #. Every secret can be read from a
# file instead: append _file to its key and give a path. A final newline in the file is ignored.
#
# Names have up to 40 letters, digits, '-' and '_'. They are local labels: peers never see them.

# ---- This node --------------------------------------------------------------------------------------------------------

# This node's name in its own status and dashboard.
#name: "berlin"

# A label of this version of the file. /readyz and /api/v1/status report it once the file is in effect.
#config_revision: "2026-01-31.1"

# UDP port for peers. 0 picks a free port. rhio fails to start if the port is in use.
#bind_port: 9102

# The only address that is bound and advertised for peers. Default: all IPv4 and IPv6 addresses.
#bind_address: "10.0.0.5"

# TCP port for health checks, metrics, status and the dashboard. 0 disables HTTP.
#http_bind_port: 3000

# HTTP listen address. Default: all IPv4 and IPv6 addresses. Status and metrics need no authentication: on a shared
# network, use "127.0.0.1", or restrict access with a NetworkPolicy or firewall.
#http_bind_address: "127.0.0.1"

# Format of /health: "rhio", or "original" for clients of the original rhio. ?format= overrides it.
#health_format: "rhio"

# Bearer token of the HTTP and NATS APIs. Without it, only the rhio command with the node's key can use them.
#api:
#  token: 'secret'
  # Or token_file: "/etc/rhio/api-token"
  # true: imports and collections over NATS need it too. false: the status, listings and NATS commands need none.
#  require_token: true
  # Serve HTTPS on http_bind_port. Both files are re-read when they change.
#  tls:
#    cert: "/etc/rhio/tls.crt"
#    key: "/etc/rhio/tls.key"

# Run several processes with this key and configuration: one leads, and the others take over when it fails.
#ha:
#  enabled: true

# Nodes with different network ids do not connect.
#network_id: "rhio-default-network-1"

# File with the node's Ed25519 private key (64 hex digits), generated with mode 0600 if missing. The key is the node's
# identity: back it up and keep it secret. `rhio id` prints the public key. Where this file is missing, the original rhio's
# PRIVATE_KEY variable applies, or its ./private.key if no path is set.
#private_key_path: "private-key.txt"

# ERROR, WARN, INFO, DEBUG or TRACE for rhio; "=TRACE" to include libraries; or a per-module filter such as
# "rhio=INFO,rhio_nats=DEBUG".
#log_level: "INFO"

# "text", or "json" for one object per line. Logs go to standard error.
#log_format: "text"

# Who may read a publication that has no "allow" list: "known" (every linked peer) or "open" (any node with this network id).
# Default: the node's only peer. A node with several peers needs this key, or "allow" in every publication.
#access: "known"

# Replicas forward an author's data to other subscribers while the author is unreachable.
#forwarding:
  # Whether this node forwards other authors' data.
#  enabled: true
  # Validity of this node's forwarding grants, 1s to 3650d; 0 forbids forwarding. A subscriber whose access is revoked
  # stops receiving from this node immediately, and from replicas within this time.
#  valid_for: "7d"

# Cache directory for the hash trees of objects over 16 KiB, and for the index of each bucket. Rebuilt if missing.
#blobs_dir: "blobs"

# Size of the cached hash trees. A tree takes 0.4% of its object, and at least 4 KiB. The least recently used ones are evicted.
#blobs_max_size: "10GiB"

# Size of the indexes together. One that does not fit is kept in memory. Unset: a quarter of blobs_max_size if that is
# below its default, else no limit.
#index_max_size: "10GiB"

# ---- Network ----------------------------------------------------------------------------------------------------------

#network:
  # Advertise which logs this node holds, so that subscribers can pick a replica while an author is unreachable. An author
  # with many subscribers redirects some of them to replicas that have forwarding enabled.
#  gossip: true

  # Exchange addresses with known peers, also through peers in common. Entries in "nodes" then need no "endpoints" as
  # long as one peer is reachable, and a peer is found again after its address changes.
#  discovery: false

  # Find known peers on the local network by mDNS. This node's public key and addresses are visible to that whole network.
#  mdns: false

  # Public addresses to advertise for discovery and to redirected subscribers. Needed behind a load balancer, or a NAT that
  # no peer has connected through yet. Interface addresses and addresses observed by peers are advertised anyway.
#  addresses: ["rhio.example.org:9102"]

  # Relays (`rhio relay`) for peers that cannot connect directly or whose UDP is blocked. Traffic stays end-to-end
  # encrypted. Both peers must list the relay.
#  relays: ["https://relay.example.org"]

  # PEM file with the relays' CA. Default: the public web PKI roots.
#  relay_ca: "/etc/rhio/relay-ca.pem"

  # Compression of sent messages and objects: "auto" (on slow paths), "always" or "never".
#  compression: "auto"

  # Send rate limit for all peers together. Default: unlimited.
#  max_rate: "10Mbit/s"

  # Weekly windows with another limit. The first that matches overrides max_rate, also for transfers in progress. By default
  # a window covers every day from 00:00 to 24:00 in UTC. One that crosses midnight belongs to the day on which it starts.
#  rate_schedule:
#    - { days: "mon-fri", from: "08:00", to: "18:00", time_zone: "Europe/Berlin", max_rate: "1Mbit/s" }
#    - { from: "22:00", to: "06:00", max_rate: "unlimited" }

  # HTTP proxy for connections to relays: "http://user:password@host:port". Percent-encode special characters in the
  # credentials. To read the URL from a file, use proxy_file: "/path". Default: HTTPS_PROXY and NO_PROXY; "none" ignores them.
#  proxy: "http://proxy.example.org:3128"

  # Send keep-alives, gossip and dials rarely, for a link that is paid by volume. Failures are detected later.
#  metered: false

# ---- Relay ------------------------------------------------------------------------------------------------------------

# Settings for `rhio relay`, a separate process that admits the peers in "nodes". The daemon does not use this section.
#relay:
  # TCP port. Nodes list it in network.relays: "https://relay.example.org:9443".
#  bind_port: 9443

  # PEM files with the certificate chain and its key, reloaded when they change. Without them the relay serves plain HTTP,
  # for use behind an ingress that terminates TLS.
#  tls: { cert: "/etc/rhio/relay.pem", key: "/etc/rhio/relay-key.pem" }

  # Every URL under which nodes list this relay. Behind a proxy that terminates TLS, nodes bind their login to it.
#  urls: ["https://relay.example.org:9443"]

  # Refuse logins that another relay could have obtained from a node. Needs "tls" or "urls". Default: true.
#  require_bound_login: true

  # Also admit the nodes that a node in "nodes" has invited. Default: false.
#  admit_invited: true

  # UDP port on which nodes discover their public address for NAT traversal. Nodes always query 7842. Requires "tls";
  # 0 disables it.
#  address_port: 7842

  # Maximum number of concurrent connections.
#  max_connections: 1024

  # Send rate limit per node. Default: unlimited.
#  max_rate: "10Mbit/s"

# ---- NATS -------------------------------------------------------------------------------------------------------------

#nats:
  # Servers of the local cluster, separated by commas: host:port, nats://host:port or tls://host:port (default port 4222).
  # For WebSocket, ws://host:port/path or wss://host:port/path (default port 80 or 443).
#  endpoint: "localhost:4222"

  # One login method: username and password, token, nkey (a user seed) or creds_file (as `nsc` writes it; re-read on every
  # connect). Of several, the first in this order is used.
#  credentials:
#    username: "rhio"
#    password: 'secret'
#    token: 'secret'
#    nkey: 'SU…'
#    creds_file: "/etc/rhio/user.creds"
    # From files, in place of the keys above:
    #   username_file: "/etc/rhio/nats-username"
    #   password_file: "/etc/rhio/nats-password"
    #   token_file: "/etc/rhio/nats-token"
    #   nkey_file: "/etc/rhio/nats-seed"

  # This section makes TLS mandatory. The files are PEM and are re-read on every connect.
#  tls:
    # The server's CA or its self-signed certificate. Default: the system CAs.
#    ca: "/etc/rhio/nats-ca.pem"
    # Client certificate and key for mutual TLS.
#    cert: "/etc/rhio/nats-client.pem"
#    key: "/etc/rhio/nats-client-key.pem"
    # Start with the TLS handshake, for a server with `handshake_first: true`. Default: detected.
#    handshake_first: true

  # Prefix of reply subjects.
#  inbox_prefix: "_INBOX"

  # Leaf node ports of the same servers. Only subscriptions with "mirror" need them.
#  leaf_endpoint: "localhost:7422"

  # JetStream domain of the streams. Default: the server's.
#  domain: "hub"

  # The state stream, which holds rhio's operation log and is created if missing. replicas, storage and max_bytes apply
  # only at creation.
#  state:
#    stream: "RHIO"
    # 1 to 5. Default: 3 where the NATS cluster and the account have room, else 1.
#    replicas: 3
    # "file", or "memory" (lost when the server restarts).
#    storage: "file"
    # Size limit, for accounts that require one on every stream.
#    max_bytes: "1GiB"

# ---- S3 ---------------------------------------------------------------------------------------------------------------

#s3:
  # An http:// or https:// URL. For sites without S3, file:///path, where each subfolder is a bucket.
#  endpoint: "http://localhost:9000"
  # Default: AWS_REGION, AWS_DEFAULT_REGION, or this.
#  region: "eu-central-1"

  # Default: the AWS credential chain (AWS_* variables, web identity, ~/.aws, container role, instance role). If it has no
  # credentials, requests are unsigned.
#  credentials:
#    access_key: "rhio"
#    secret_key: 'secret'
    # Only for temporary credentials.
#    session_token: 'secret'
    # From files, in place of the keys above:
    #   access_key_file: "/etc/rhio/s3-access-key"
    #   secret_key_file: "/etc/rhio/s3-secret-key"
    #   session_token_file: "/etc/rhio/s3-session-token"

  # A fixed interval between bucket listings, 100ms to 1d. Default: 5s, growing while nothing changes, because providers
  # bill each listing.
#  poll_interval: "5s"

  # How long an object or file must be unchanged before rhio reads it, up to 1h. Default: 2s for folders, 0s for S3.
#  settle: "2s"

  # PEM file with the server's CA. Default: the system CAs.
#  ca: "/etc/rhio/s3-ca.pem"

  # Addressing style: "path" (http://host/bucket/key) or "virtual-hosted" (http://bucket.host/key).
#  style: "path"

  # NATS subject of MinIO-format bucket notifications, which trigger an immediate check; polling continues. Without
  # notifications, tag-only changes are detected slowly: rhio checks the tags of ten objects per listing.
#  events: "minio.events"

  # Server-side encryption of written objects: "AES256", "aws:kms" or "aws:kms:dsse". Default: the bucket's.
#  encryption: "aws:kms"
#  kms_key_id: "alias/rhio"

  # Storage class of written objects. Default: the bucket's.
#  storage_class: "STANDARD_IA"

  # Part size of multipart uploads, 5MiB to 5GiB. Default: by the object's size.
#  part_size: "8MiB"

# A read-only S3 endpoint for published and subscribed buckets. It uses http_bind_address and api.tls. Default: disabled.
#s3_gateway:
#  bind_port: 9300
  # The key pair that clients sign their requests with.
#  credentials:
#    access_key: "reader"
#    secret_key: 'secret'
    # From files, in place of the keys above:
    #   access_key_file: "/etc/rhio/gateway-access-key"
    #   secret_key_file: "/etc/rhio/gateway-secret-key"
  # S3 bucket names, each with its NODE/BUCKET. Nothing else is served.
#  buckets: { lake: "hamburg/bucket-out-1" }

# The rhio.import NATS service.
#import:
  # Folders whose files may be imported.
#  dirs: ["/import"]
  # Destination for requests that name no bucket. Default: the first published bucket.
#  bucket: "bucket-out-1"

# ---- Tracing ----------------------------------------------------------------------------------------------------------

# Export traces over OTLP/HTTP. Default: disabled. With tracing on both nodes, one trace covers a message from source to
# destination; see docs/operations/tracing.md.
#tracing:
  # Collector URL; rhio appends /v1/traces.
#  otlp_endpoint: "http://collector:4318"

  # Fraction of batches to trace, 0 to 1. Nodes with the same value trace the same batches.
#  sample: 1.0

  # HTTP headers for the collector. Their values are never logged.
#  headers:
#    Authorization: 'Bearer secret'
  # Or headers_file: "/etc/rhio/otlp-headers", with one "Name: value" line per header.

# ---- Peers ------------------------------------------------------------------------------------------------------------

# Known peers. Host names are resolved on every connection attempt; the default port is 9102. A peer without endpoints must
# connect to this node, or be reachable through a relay or discovery. max_rate limits the send rate to that peer. Peers
# that are linked with `rhio invite` and `rhio join` need no entry.
#nodes:
#  - name: "hamburg"
#    public_key: "d759793bbc13a2819a827c76adb6fba8a49aee007f49f2d0992d99b825ad2c48"
#    endpoints:
#      - "rhio.example.org"
#      - "192.168.178.100:9102"
#      - "[2001:db8::1]:9103"
#    max_rate: "2Mbit/s"

# ---- Publications -----------------------------------------------------------------------------------------------------

#publish:
  # Whole streams, KV buckets and object stores. "*" matches any characters, also in streams that are added later.
#  streams:
#    - "KV_*"
#    - match: "orders-*"
#      exclude: ["orders-test"]
      # Publishes them for mirrors, instead of copies.
#      mirror: false
#      allow: ["hamburg"]
#      consumers: ["*"]

  # Source buckets, by name or pattern. "allow" lists the peers that may read them: names or public keys.
#  s3_buckets:
#    - "bucket-out-1"
#    - "cam-*"
#    - bucket: "bucket-out-2"
#      name: "reports"
      # Publishes only keys with this prefix that match "include" and not "exclude". Patterns work as in .gitignore.
#      prefix: "team/"
#      include: ["*.csv"]
#      exclude: ["*.tmp"]
      # Deletes each original that is older than "min_age", once "copies" of these nodes store it. Default: no deletes.
#      move:
#        nodes: ["hamburg"]
#        copies: 1
#        min_age: "1h"
      # States that no application writes a key while rhio writes or moves it, for a server without conditional requests.
#      exclusive: false
      # Keys that are published only after the data written before them. Default: the markers of Spark, Delta and Iceberg.
#      commit_markers: ["_SUCCESS", "*.done"]
#      allow: ["hamburg"]

  # Subject filters and their source streams. Existing messages are published too. Two filters on one stream must be
  # disjoint or nested.
#  nats_subjects:
#    - subject: "workload.*.energy"
#      stream: "workload"
#    - subject: "data.berlin.>"
      # The entry's name in status.
#      name: "data"
#      stream: "data"
      # Application signatures: "check" skips messages with an invalid signature, "require" also skips unsigned ones,
      # "ignore" skips none.
#      signatures: "check"
      # Durable consumers that subscribers may follow. "*" matches any characters.
#      consumers: ["billing-*"]
#      allow: ["d759793bbc13a2819a827c76adb6fba8a49aee007f49f2d0992d99b825ad2c48"]
      # Subscribers served directly, 1 to 1024. Further ones are redirected to up-to-date replicas, which they need not
      # list as peers, and fall back to this node if those fail.
#      max_direct: 8

# ---- Subscriptions ----------------------------------------------------------------------------------------------------

#subscribe:
  # Whole streams, each into a stream of the same name, which rhio creates. "exclusive", "deduplicate", "strict_order",
  # "consumers" and "paused" work as in "nats_subjects".
#  streams:
#    - node: "hamburg"
#      name: "all"
#      match: "*"
#      exclude: ["*-test"]
      # Further matches are refused. At most 4096.
#      max_streams: 1000
      # Overrides of the source's settings, as in "nats_subjects" but without "subjects".
#      create: { num_replicas: 3 }
      # Keeps the source's sequences, timestamps and settings. The publication needs it too.
#      mirror: false

  # Each remote bucket needs its own destination bucket. The publisher is given by "node", the name of a peer, or by
  # "public_key". An entry whose node has not joined yet waits for it.
#  s3_buckets:
#    - remote_bucket: "bucket-out-1"
#      local_bucket: "bucket-in-1"
#      node: "hamburg"
      # The entry's name in status and for `rhio pause`, `rhio resume` and `rhio resync`.
#      name: "files"
      # When the publisher deletes an object: "keep" the local copy, or "follow" and delete it.
#      deletes: "keep"
      # Edits and deletes of copies reach the originals. Set it at both sites, without "local_prefix".
#      mirror: false
      # States that no application writes a key while rhio writes or deletes it, for a server without conditional requests.
#      exclusive: false
      # Replicates only the author's keys with this prefix.
#      prefix: "team/a/"
      # Stores each object under this prefix, followed by its whole key. Lets several subscriptions share a bucket.
#      local_prefix: "hamburg/"
      # Keeps what replication replaces or deletes in this folder of "local_bucket". Default: no backups.
#      backup_prefix: ".old/"
      # "hold" keeps a mass overwrite back until it is confirmed. Default: "hold" with "backup_prefix" or "mirror".
#      overwrites: "follow"
      # Keys that arrive only after the data written before them. Default: the markers of Spark, Delta and Iceberg.
#      commit_markers: ["_SUCCESS", "*.done"]
      # "all" stores every object. "on_demand" follows only the catalog, for `rhio ls` and `rhio get`, and stores what
      # `rhio pin` names. Without pins it needs neither "local_bucket" nor the "s3" section.
#      fetch: "all"
      # Stores only this node's share, so that the group keeps "copies" of each object. Give every member the same list.
#      shard: { among: ["berlin", "munich", "cologne"], copies: 2 }
      # Holds back every object whose content the voters have not found valid. It needs the "validation" section.
#      require: "valid"
      # Reads the stored version of a changed object and fetches only the blocks that differ. Turn it off where reading the
      # destination costs more than the link.
#      delta: true
      # Pauses the subscription until the key is removed.
#      paused: false
    # "node" and "remote_bucket" may be patterns. {node} and {bucket} then stand for each match.
#    - node: "edge-*"
#      remote_bucket: "scans-*"
#      local_bucket: "{bucket}"
#      local_prefix: "{node}/"
      # Creates "local_bucket" if it is missing.
#      create: true

  # "stream" is the destination stream. It must capture the subjects, or be made by "create". Subscriptions to one
  # publisher into one stream may overlap; each message arrives once.
#  nats_subjects:
#    - subject: "workload.>"
#      stream: "workload"
#      public_key: "d759793bbc13a2819a827c76adb6fba8a49aee007f49f2d0992d99b825ad2c48"
      # When the publisher is unreachable and no replica has the next message: "wait", or "skip" if the publisher is
      # permanently gone. Skipped messages are counted as lost.
#      missing: "wait"
      # Declares that only this node writes to the stream. NATS then enforces order, and a crash repeats no message,
      # even in a work queue. All subscriptions into the stream must agree.
#      exclusive: false
      # Instead of "exclusive", for a queue with other writers: adds Nats-Msg-Id, which prevents duplicates within the
      # stream's duplicate window.
#      deduplicate: false
      # Keeps one message in flight, unless "exclusive" or the stream's allow_batched already enforces order.
#      strict_order: false
      # Keeps paused copies of these durable consumers at the source's position, for `rhio promote`. Needs NATS 2.14.
#      consumers: ["*"]
      # "create: true" creates a missing stream from the source's configuration. A section overrides any of these settings.
#      create:
#        subjects: ["workload.>"]
#        description: "Copy of hamburg"
#        num_replicas: 3
#        allow_batched: true
#        retention: "limits"
#        storage: "file"
#        compression: "s2"
#        discard: "old"
#        discard_new_per_subject: false
#        max_msgs: -1
#        max_msgs_per_subject: -1
#        max_bytes: "10Gi"
#        max_msg_size: -1
#        max_age: "30d"
#        duplicate_window: "2m"
#        allow_rollup_hdrs: false
#        allow_direct: true
#        deny_delete: false
#        deny_purge: false
#        allow_msg_ttl: false
#        subject_delete_marker_ttl: 0
#    - subject: "meters.>"
#      stream: "meters"
#      node: "hamburg"
#      name: "meters"
      # Where a new subscription begins: "all", "new", an RFC 3339 time such as "2026-01-31T12:00:00Z", or a sequence
      # number of the source stream.
#      start: "new"
      # Store the messages under another prefix. Only literal tokens before the first wildcard may differ from "subject".
#      local_subject: "hamburg.meters.>"
      # Pauses the subscription until the key is removed.
#      paused: false
    # Subscribes to every peer whose name matches, including those that join later.
#    - node: "edge-*"
#      subject: "energy.>"
#      local_subject: "edge.{node}.energy.>"
#      stream: "edges"

# ---- Collections ------------------------------------------------------------------------------------------------------

# Records that every member can write. rhio creates the streams and the KV bucket rhio_NAME, and replicates with the
# members. Give every site the same members, schema and resolvers.
#collections:
#  - name: "users"
    # Names or public keys. This node is always a member, and may be listed.
#    members: ["hamburg"]
    # Retired sites and rotated keys. Their writes still count, but nothing is replicated with them.
#    former_members: []
    # A JSON Schema for an entity's properties, as YAML or JSON.
#    schema:
#      type: "object"
#      properties:
#        email: { type: "string" }
#        visits: { type: "integer" }
    # How concurrent values are resolved: "lww" (last writer wins, the default), "min", "max", "counter", "sum", "union" or
    # "all".
#    resolve: { visits: "counter", tags: "union" }

# Votes on data sets. More than half of the voters decide whether a content hash is valid.
#validation:
  # Names or public keys. This node is always a voter, and may be listed.
#  voters: ["hamburg"]
  # Where rhio asks this site's validator, by a NATS request. Without it, this node votes only by `rhio vote`.
#  subject: "datasets.validate"
  # How long the validator may take for one object.
#  timeout: "30s"
