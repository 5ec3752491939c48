//! The longer texts of `--help`.

use rhio_client::commands::Groups;

pub const GROUPS: Groups = &[
    ("Set up and inspect a node", &["init", "check", "status", "config"]),
    ("Link sites", &["invite", "join", "peers"]),
    ("Manage subscriptions", &["verify", "pause", "resume", "resync", "confirm-deletes", "restore"]),
    ("Fail over to another site", &["demote", "promote"]),
    ("Read and write data", &["ls", "get", "put", "pin", "unpin", "collection"]),
    ("Confirm delivery and validity", &["wait", "receipts", "proof", "vote", "votes"]),
    ("Other commands", &["id", "keygen", "relay", "completions", "man"]),
];

pub const ABOUT: &str = "Replicate NATS JetStream subjects and S3 buckets between sites, peer to peer and verified";

/// The template for `rhio -h`, which fits on one screen.
pub fn overview() -> String {
    let groups: String = GROUPS.iter().map(|(title, names)| format!("{title}:\n  {}\n", names.join(", "))).collect();
    format!(
        "Replicate NATS JetStream streams and S3 buckets between sites\n\n{{usage-heading}} {{usage}}\n\
         Without a command, rhio runs as a daemon.\n\n{groups}\n\
         `rhio help COMMAND` explains a command; `rhio --help` lists all options.\n"
    )
}

pub const AFTER_HELP: &str = "\
Without a command, rhio runs as a daemon.

Signals:
  SIGHUP reloads the configuration. SIGTERM and SIGINT checkpoint and stop the daemon within 10
  seconds. SIGKILL loses no data, but can cause duplicates in some destination streams. SIGUSR1 and
  SIGUSR2 are ignored.

Configuration:
  rhio reads the file given with --config, else ./config.yaml, else
  $XDG_CONFIG_HOME/rhio/config.yaml (~/.config/rhio/config.yaml), else rhio/config.yaml in
  $XDG_CONFIG_DIRS (/etc in the image). Without any of these, commands that inspect or control a
  node read the service's /etc/rhio/config.yaml, and the daemon uses the defaults.
  Options override environment variables, which override the file.
  Variables are named RHIO_<KEY>, with __ between levels; lists and sections are YAML or JSON:
  RHIO_BIND_PORT=9103, RHIO_NATS__ENDPOINT=nats.example.org:4222,
  RHIO_NODES='[{public_key: …, endpoints: [\"host:9102\"]}]'.
  config.example.yaml explains every key.

Values:
  DURATION           500ms, 90s, 15m, 1h30m or 7d; a number alone is seconds
  NODE/BUCKET/KEY    an object; NODE is its author's name or public key, or self
  URL                http://host:port, https://host:port or host:port

Examples:
  rhio init --name berlin                   write a config.yaml, a private key and an API token
  rhio check                                check the configuration and its dependencies
  rhio                                      run the daemon
  rhio status --watch                       show the daemon's status until Ctrl-C
  rhio invite --name hamburg                print an invite token for `rhio join` on another node
  rhio put report.pdf self/out/2026/        upload a file and print its hash
  rhio get berlin/scans/2026/ -o scans      download objects of the peer berlin into a folder
  rhio verify meters                        compare a subscription's destination with its source
  rhio -l rhio=INFO,rhio_nats=DEBUG         run with debug logging for the NATS client only
  rhio status --url 10.0.0.7:3000 --token-file api-token.txt

Exit status:
  0 success; 1 failure; 2 invalid command line or configuration; 101 panic (a bug)";

pub const CHECK_HELP: &str = "\
Prints one line per check: ok, warn or FAIL, the item, the finding, and a remedy after an arrow. A
check that is skipped because another failed is a warning. Works with or without a running daemon,
takes at most 20 seconds, and writes nothing to NATS, S3 or disk. If the daemon is not running, it
briefly connects to each peer with this node's key.

With --json it prints an array of objects with check, name, result (ok, warn or fail), detail and
remedy (or null).

Checks, by their name in --json:
  configuration          the file is valid; lists warnings
  private_key            the file is a key that only its owner can read; a missing file passes;
                         or PRIVATE_KEY is a key
  udp_port, http_port    the port is free or used by this node
  api                    what is exposed without the token, and the TLS certificate
  s3_gateway_port        the S3 gateway's port
  s3_gateway_bucket      a name in s3_gateway.buckets
  udp_buffers            the socket buffer limits
  nats, jetstream        connection, login, server version and account limits
  nats_permissions       what every node needs, and what a subscription to all streams needs
  nats_leaf              the leaf node port, and its user's account and permissions
  state_stream           it exists or can be created, and retains what is written
  publish_stream,
  subscribe_stream       the stream exists and captures the subject; explains its retention and guarantees
  publish_pattern,
  subscribe_pattern      the permission to list streams or buckets, and what the pattern matches now
  stale_state            the state of deleted streams and buckets, if any ('subjects' in --json)
  standby_stream         a stream with 'consumers' suits an application that moves here
  overlap                no subject is published from two streams
  publish_bucket,
  subscribe_bucket       the bucket can be listed; write access is not tested
  conditional_requests   the S3 server enforces the conditions that the entry's requests need
  move_open_files        'move' may check whether the files are open
  s3_storage_class       a storage class that rhio does not know
  s3_events              the subject, but not that the S3 server publishes to it
  blobs_dir, import_dir  the directories are usable
  bucket_size            estimates an entry's memory, disk, state stream and S3 requests
                         ('estimate' in --json), and checks the limit on its objects
  bucket_space           all entries fit into blobs_dir, the state stream and the account
  relay                  it is one process, accepts a WebSocket and is trusted; admission is not
                         tested
  relay_logins           listed only if rhio relay has nothing to bind a login to
  dns                    listed only if a name took over 2 s to resolve
  node                   the peer is connected to the daemon, or accepts a connection from this key
  access                 listed only if an entry needs 'allow', because there are several peers
  publication,
  subscription           listed only while the running daemon reports it as waiting
  daemon                 each other health problem of the running daemon
  upgrade                listed only beside a daemon of an earlier release: each upgrade step that
                         it needs, unless another check names it

Examples:
  rhio check
  rhio check --json | jq '.[] | select(.result == \"fail\")'

Exit status:
  0 no check failed (warnings are allowed); 1 a check failed; 2 invalid configuration";

pub const CONFIG_HELP: &str = "\
Prints one line per value, and whether a default, the file, the environment or a flag sets it.
Passwords, tokens, keys, headers and credentials in URLs are redacted.

It does not contact the daemon, which may run with other variables and flags. `rhio status` reports
a file that the daemon has not applied.

With --json it prints {\"file\": PATH or null, \"settings\": [...]}. Each setting has key, value,
source (default, file, environment or flag) and origin (FILE:LINE, the variable or the flag). A
default that is not a fixed value has the value null and a description.

Example:
  rhio config | grep -v '# default$'

Exit status:
  0 success; 2 invalid configuration";

pub const RELAY_HELP: &str = "\
A relay forwards encrypted packets between nodes that cannot connect directly; it cannot read them.
It needs no NATS, S3 or private key, only a TCP port that every node can reach:

  relay:
    bind_port: 9443
    tls: { cert: /etc/rhio/relay.pem, key: /etc/rhio/relay-key.pem }
  nodes:                            # nodes allowed to use the relay
    - public_key: <public key of A>
    - public_key: <public key of B>

On each node, set network.relays: [\"https://relay.example.org:9443\"]. Without tls the relay serves
plain HTTP, for use behind an ingress that terminates TLS. With tls it also reports each node's
public address on UDP port 7842, for NAT traversal. Behind an ingress, list the relay's URLs in
relay.urls: a login is bound to one of them, so that no other relay can log in as one of the nodes.

Changes to nodes, relay.max_rate and the certificate files take effect without a restart.
/livez, /readyz and /metrics are served on http_bind_port.

Examples:
  rhio -c /etc/rhio/relay.yaml relay
  curl -i https://relay.example.org:9443/ping     test that the relay is reachable

Exit status:
  0 clean shutdown; 1 failure; 2 invalid configuration";

/// Appends what applies to every command that is sent to the daemon.
macro_rules! command_help {
    ($text:literal) => {
        concat!(
            $text,
            "

The command goes over NATS to the daemon with the configured key. If NATS does not deliver it and
api.token is set, it goes to the local HTTP port. --url takes the API token from --token-file,
RHIO_API__TOKEN or api.token, and a private CA from SSL_CERT_FILE.

Exit status:
  0 success; 1 the daemon is unreachable or the command failed; 2 invalid command line or
  configuration"
        )
    };
}

pub const PAUSE_HELP: &str = command_help!(
    "\
Returns once writes in flight have finished. The subscription stays paused across restarts and keeps
reporting its lag. Messages that the source stream discards in the meantime are lost.
A paused pattern also pauses what it matches later."
);

pub const RESUME_HELP: &str = command_help!(
    "The subscription continues from its checkpoint. One entry of a paused pattern can be resumed alone."
);

pub const RESYNC_HELP: &str = command_help!(
    "\
Objects and messages that were deleted from a destination are not restored until you run this
command. Restored messages are appended to the stream. Without --prune, it deletes and overwrites
nothing, and a long resync continues after the command returns."
);

pub const VERIFY_HELP: &str = "\
Run it against the subscriber. It names what is missing, extra, altered or out of order, and allows
for retention, filters and writes in progress. It changes nothing, and only digests cross the link.
A pattern also fails if it is not current, leaves out data of the author or matches nothing.
With --all and --json, it prints an array with a result for each pattern and each other entry.
To check a proof file, use `rhio proof verify`.

Exit status:
  0 equal; 1 different or unknown; 2 invalid command line or configuration";

pub const RESTORE_HELP: &str = command_help!(
    "\
Run it against a subscriber that has a 'backup_prefix'. The author need not exist any more. Each
object is verified against the author's signed hash. It overwrites nothing, so repeat the command
to resume. It exits with 1 if an object is missing, and names it. See docs/guides/restore.md."
);

pub const PROMOTE_HELP: &str = command_help!(
    "\
Run it at the standby site, after `rhio demote` at the other site. It compares the two sites, and
refuses if a message would be skipped or replayed. Mirrors then become ordinary streams, and
consumers continue. If the other site is lost, use --force, which reports what may be missing or
replayed.

--dry-run is the readiness check for a cron job. It exits with 0 only if every selected mirror and
consumer could move. Producers and applications may keep running.

Promotion survives restarts. Ctrl-C does not cancel one that is waiting; `rhio demote` does.
See docs/operations/site-failover.md."
);

pub const DEMOTE_HELP: &str = command_help!(
    "\
Run it against the site that the application leaves, before you stop the application, so that it
can acknowledge the messages that it has prefetched. The selected consumers deliver nothing until
the next `rhio promote` here, and streams with 'mirror' refuse producers. Those become mirrors once
the other site is promoted. The other site need not be reachable."
);

pub const CONFIRM_DELETES_HELP: &str = command_help!(
    "\
With 'deletes: follow', rhio holds a mass delete until you confirm it. `rhio status` shows it.
With 'backup_prefix', 'mirror' or 'overwrites: hold', the same goes for a mass overwrite.
An author holds the deletes of a bucket that was emptied or replaced; give it that bucket's name.
If `rhio resync --prune` has held a KV bucket's keys, confirm them, then repeat that command."
);

pub const PIN_HELP: &str = command_help!(
    "\
Needs a subscription with 'fetch: on_demand' and a 'local_bucket'. The command returns once the pin
is stored; the objects follow. Pins survive restarts, and `rhio status` lists them."
);

pub const UNPIN_HELP: &str = command_help!("The objects that are already stored stay in the destination bucket.");

pub const INVITE_HELP: &str = command_help!(
    "\
Prints the invite token alone on standard output. Whoever redeems it first becomes a peer, so
send it over a private channel.

Example:
  rhio invite --name hamburg --endpoint berlin.example.org:9102"
);

pub const JOIN_HELP: &str = command_help!(
    "\
Afterwards each node counts as listed in the other's 'nodes', without a restart.
It ends with what the inviter publishes to this node and any 'subscribe' entries that are missing
for it, as `rhio peers show` does.

Example:
  rhio join - --name berlin < invite.txt"
);

pub const WAIT_HELP: &str = "\
Run it against the author. It waits for the objects or messages that exist at the call; later
writes do not delay it. It continues across a restart or failover of the daemon.

Success means that the target is safe to delete. Each node checks its copies first, so an offline
node fails the wait. So does a node with 'deletes: follow', which deletes its copies when you delete
yours. If you delete nothing afterwards, --strict=false accepts both with a warning.
To find corrupt content, run `rhio verify --deep` at the subscriber.

Example:
  rhio wait scans/2026/ --node hamburg --timeout 10m && ./delete-scans 2026

Exit status:
  0 every node has signed for everything; 1 something is missing, the target is empty, a node is
  unknown, or the target is not safe to delete; 2 invalid command line or configuration";

pub const PEERS_HELP: &str = "\
Joined peers are stored in the state stream. To keep them if that is lost, replace 'nodes' in the
configuration with the output of `rhio peers export`.

Exit status:
  0 success; 1 the daemon is unreachable or the command failed; 2 invalid command line or
  configuration";

pub const STATUS_HELP: &str = "\
Shows health, each problem with its remedy, subscriptions with their lag, publications, transfers
and peers. Queries the daemon over HTTP, or over NATS with --nats or when http_bind_port is 0. If
several nodes share a NATS account, it retries until the one with the configured key responds, or
shows another with a note. Colour is used only on a terminal, and not when NO_COLOR is set.

Of a pattern with more than 10 entries, it lists at most 10 that need attention; --all lists all.
With a NAME, it lists only what has that name or belongs to it, and leaves nothing of that out.

With --url, a required API token comes from --token-file, RHIO_API__TOKEN or --config, and a
private CA from SSL_CERT_FILE.

If the configuration file is invalid, it prints the errors and still shows the running daemon. The
exit status is then 2, and --json adds the field error.

With --json it prints the daemon's JSON, one object per line with --watch.

Examples:
  rhio status
  rhio status billing
  rhio status --watch --interval 5s
  rhio status --json | jq .subscriptions

Exit status:
  0 the node is ready, or --watch ended with Ctrl-C; 1 the node is not ready, does not respond, has
  nothing of that NAME, or another node responded; 2 invalid configuration";
