//! The stable error codes that the API, the metrics and the log report, each with its meaning and remedy. `make docs`
//! generates the error reference from this list.

/// Generates the enum and its tables from one list, so that every variant has a code, a meaning and a remedy.
macro_rules! error_codes {
    ($($error_code:ident: $code:literal => $meaning:literal, $remedy:literal;)*) => {
        /// The cause of an error, as the API, the metrics and the log report it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ErrorCode {
            $(#[doc = $meaning] $error_code,)*
        }

        impl ErrorCode {
            /// Every code, in the order of declaration.
            pub const ALL: &[Self] = &[$(Self::$error_code,)*];

            /// Its stable kebab-case name in the API and in metrics.
            pub fn code(self) -> &'static str {
                match self {
                    $(Self::$error_code => $code,)*
                }
            }

            /// What the code means, in one sentence.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$error_code => $meaning,)*
                }
            }

            /// The suggested fix.
            pub fn remedy(self) -> &'static str {
                match self {
                    $(Self::$error_code => $remedy,)*
                }
            }
        }
    };
}

error_codes! {
    // NATS

    NatsUnreachable: "nats-unreachable" =>
        "No NATS server accepts a connection at the configured address.",
        "check that the NATS server is running, and that 'nats.endpoint' is correct and resolves";
    NatsLost: "nats-lost" =>
        "The connection to NATS was lost.",
        "rhio reconnects automatically; if this persists, check the NATS server and 'nats.endpoint'";
    NatsCredentials: "nats-credentials" =>
        "NATS authentication failed.",
        "check 'nats.credentials', and that the user exists on the NATS server";
    NatsTls: "nats-tls" =>
        "The TLS handshake with NATS failed.",
        "check 'nats.tls', and that the server's certificate is valid for the host in 'nats.endpoint'";
    NatsConnectionLimit: "nats-crowded" =>
        "A NATS connection or subscription limit is reached.",
        "raise the limit named in the error for the server, account or user; rhio needs one connection per \
         publication and subscription, plus a few more";
    NatsFile: "nats-file" =>
        "A NATS credentials or TLS file is unreadable or invalid.",
        "check the path, permissions and content of the file set in 'nats.credentials' or 'nats.tls'";
    NatsTimeout: "nats-silent" =>
        "A NATS request timed out.",
        "check the NATS server's health and load, and the permissions of rhio's NATS user";
    NatsPermission: "nats-permission" =>
        "NATS reported a permission violation.",
        "grant rhio's NATS user the permission named in the error (docs/reference/permissions.md); if it uses a \
         custom inbox prefix or JetStream domain, set 'nats.inbox_prefix' or 'nats.domain'";
    JetStreamDisabled: "jetstream-disabled" =>
        "JetStream is not available to rhio's account.",
        "enable JetStream on the NATS server and for rhio's account, or set 'nats.domain' to a domain that has it";
    NatsOverrun: "nats-overrun" =>
        "The NATS server dropped messages because its ingest queue overflowed.",
        "rhio lowers its send rate automatically; if this persists, give the NATS server faster storage, or raise \
         max_buffered_msgs and max_buffered_size in its jetstream section";
    NatsStorageFull: "nats-storage-full" =>
        "The JetStream storage of the server or account is full.",
        "free space in JetStream, or raise the storage limit of the NATS server or of rhio's account; after 'no space \
         left on device', free disk space and restart the NATS server, which stores nothing in that stream until then";
    AccountFullStreams: "account-full-streams" =>
        "The NATS account has reached its stream limit.",
        "raise the account's max_streams by one, or delete an unused stream (nats stream ls)";
    NatsLacksFeature: "nats-lacks-feature" =>
        "The NATS server is too old for a configured feature.",
        "upgrade the NATS servers to the version named in the error, or remove the setting that needs it";

    // Streams

    StreamMissing: "stream-missing" =>
        "The stream does not exist.",
        "create the stream in rhio's NATS account, or correct 'stream' in the configuration; rhio resumes \
         automatically";
    StreamNotCreated: "stream-not-created" =>
        "A subscription with `create` cannot create its stream.",
        "fix the cause named in the error, with overrides in 'create' if needed, or create the stream by hand; rhio \
         retries automatically";
    StreamDeleted: "stream-deleted" =>
        "The stream of a subscription with `create` was deleted, and rhio does not re-create it by itself.",
        "run 'rhio resync' for the subscription to create the stream again, or restore or create it by hand";
    NotCaptured: "stream-does-not-capture" =>
        "The stream's subjects do not include the configured subject.",
        "add the subject to the stream (nats stream edit), or correct 'subject', 'local_subject' or 'stream' in the \
         configuration";
    StreamChanges: "stream-changes-subjects" =>
        "A subject transform or mapping rewrites subjects at the destination.",
        "subscribe into a stream without subject_transform, on subjects that no account mapping rewrites; to change \
         subjects, source a second stream from that one";
    ReplicationLoop: "replication-loop" =>
        "Writes to the destination stream also reach the source stream over a leaf node connection.",
        "add these subjects to 'deny_exports' of the leaf node's remote, or to 'deny_imports' if the source is the \
         leaf node (docs/guides/leaf-nodes.md); rhio resumes automatically";
    StreamIsSource: "stream-is-source" =>
        "The destination stream is the stream that the author publishes.",
        "point 'nats.endpoint' at this site's own NATS server or account, or subscribe into another stream";
    StreamFullMessages: "stream-full-messages" =>
        "The destination stream is at its message limit and rejects new messages.",
        "raise max_msgs on the destination stream, or consume or purge its messages; rhio resumes automatically";
    StreamFullPerSubject: "stream-full-per-subject" =>
        "The destination stream is at its per-subject limit and rejects new messages.",
        "raise max_msgs_per_subject on the destination stream, or consume or purge its messages; rhio resumes automatically";
    StreamFullBytes: "stream-full-bytes" =>
        "The destination stream is at its size limit and rejects new messages.",
        "raise max_bytes on the destination stream, or consume or purge its messages; rhio resumes automatically";
    StreamNotBatched: "stream-not-batched" =>
        "The destination stream's `allow_batched` is not in use, so the server does not enforce the order of writes.",
        "remove the cause named in the notice, or set 'strict_order' on the subscription (docs/reference/jetstream.md)";
    StreamRemembersId: "stream-remembers-id" =>
        "With `deduplicate`, the destination stream rejects a message because it remembers the id of a failed attempt.",
        "rhio resumes when the stream's duplicate window has passed; to prevent this, upgrade to NATS 2.12 or later, or \
         raise the stream's limits";
    StreamFullConsumers: "stream-full-consumers" =>
        "The stream or account has reached its consumer limit.",
        "raise max_consumers on the stream or account by one per waiting publication or subscription, or delete an \
         unused consumer (nats consumer ls)";
    SubjectTooLong: "subject-too-long" =>
        "A subject exceeds the destination server's control line limit.",
        "raise max_control_line on the destination NATS servers";
    MessageTooLarge: "message-too-large" =>
        "A message exceeds the size limit of the destination stream or server.",
        "raise max_payload on all destination NATS servers and in the account's limits, and max_msg_size on the stream";
    StreamReadOnly: "stream-read-only" =>
        "The destination stream is sealed, a mirror or a counter.",
        "subscribe into another stream; sealed, mirror and counter streams do not accept replicated messages";
    StreamLeaderless: "stream-without-leader" =>
        "The stream has no leader because it has lost quorum.",
        "start the NATS servers that host the stream's replicas; a majority must be running (nats stream info)";
    StreamForgetsConsumers: "stream-forgets-consumers" =>
        "An interest stream deletes inactive consumers, which loses messages while rhio is down.",
        "remove inactive_threshold from the stream's consumer_limits, or set it longer than rhio's longest downtime";
    StreamDiscardsJobs: "stream-discards-jobs" =>
        "The destination stream discards messages that rhio has taken from a work queue or an interest stream.",
        "on the destination stream, set discard: new (and discard_new_per_subject), or remove the limit named in the \
         error; give an interest stream a consumer for every subject";
    StreamWithoutConsumers: "stream-without-consumers" =>
        "The destination is an interest stream without consumers, so rhio leaves the messages in their source queue.",
        "create the destination stream's consumers (nats consumer add); rhio resumes automatically";
    QueueStranded: "queue-stranded" =>
        "Messages stay in a queue because subscribers have passed them and none is known to have stored them.",
        "start another subscriber of their subjects; or publish them again if no destination has them (nats stream get), \
         and delete the originals (nats stream rmm)";
    QueueBlocked: "queue-held-up" =>
        "A queue is blocked because the maximum number of messages is waiting for a subscriber.",
        "start the subscribers; make sure every published subject of this queue has one, or publish only the \
         subjects that do";
    StreamRefuses: "stream-refuses" =>
        "JetStream rejected a request for the stream.",
        "check the stream's configuration (nats stream info); on a work queue, check for another consumer on the \
         same subjects";
    StreamFailed: "stream-failed" =>
        "Reading from or writing to the stream failed.",
        "rhio retries automatically; if this persists, check the stream and the NATS server's log and disk";
    StreamChanged: "stream-changed" =>
        "The destination stream was recreated, restored or reconfigured.",
        "no action needed if the change was intended; rhio resumes automatically";
    StreamNotExclusive: "stream-not-exclusive" =>
        "Another client has written to a destination stream that is subscribed with `exclusive: true`.",
        "stop the other writer, or replace 'exclusive' with 'deduplicate'";
    StreamAltered: "stream-altered" =>
        "A message in the source stream differs from the one that was signed.",
        "restore the source stream, or delete that message (nats stream rmm) so that subscribers skip it";
    Unreplicable: "message-not-replicable" =>
        "A message was skipped because it exceeds a limit, or has rejected headers or a rejected signature.",
        "fix the cause named in the error and republish the message (docs/reference/limits.md); other messages are \
         not affected";
    MessagesLost: "messages-lost" =>
        "Messages were removed from the source stream before they were replicated.",
        "check the source stream's limits, and whether it was purged or messages were deleted; republish them if \
         needed; this clears 15 minutes after the last loss";

    // Mirrors

    LeafUnreachable: "leaf-unreachable" =>
        "No leaf node port of this site's NATS accepts a connection.",
        "add a `leafnodes { ... }` block with a port and a login to each NATS server's configuration, and restart it; set \
         'nats.leaf_endpoint' to those ports (docs/guides/mirrors.md)";
    LeafPortOpen: "leaf-port-open" =>
        "A leaf node port of this site's NATS admits any host without a login.",
        "in the server's 'leafnodes' block, set `listen: \"127.0.0.1:7422\"`, or an 'authorization' with a user, or a \
         'tls' with `verify: true` (docs/guides/mirrors.md)";
    LeafAccount: "leaf-account" =>
        "The leaf node connection is in another account than rhio's other connections.",
        "give the 'authorization' in the server's 'leafnodes' block the 'account' of rhio's user; check that \
         'nats.leaf_endpoint' leads to the servers of 'nats.endpoint'";
    StreamNotMirror: "stream-not-mirror" =>
        "A local stream has the name of a mirror's source, but is not its mirror.",
        "run the command in the error, if it has one; otherwise add the stream to 'exclude', or back it up and delete it \
         (docs/guides/mirrors.md)";
    MirrorStalled: "mirror-stalled" =>
        "NATS does not request or store a mirror's messages.",
        "check the server's log and the account's free storage, and that rhio's user has the leaf node permissions \
         (docs/reference/permissions.md)";
    MirrorNotFollowing: "mirror-not-following" =>
        "A mirror gets its messages, but not its source's removals, settings or consumer positions.",
        "fix the cause named in the error; rhio keeps trying";
    MirrorIncomplete: "mirror-incomplete" =>
        "A mirror lacks messages that its source has.",
        "run the command in the error, unless those messages are about to expire";
    MirrorReplacing: "mirror-replacing" =>
        "A mirror cannot become equal to its source, so its messages are being copied to another stream.",
        "wait for the new mirror; if the source has lost data, that other stream has it (docs/guides/mirrors.md)";
    MirrorKept: "mirror-kept" =>
        "A stream has messages or consumers that the source lacks, from before a mirror replaced their stream.",
        "read the stream named in the notice, which `rhio verify` does not cover; save what you need, and then delete it";
    SitesBothActive: "sites-both-active" =>
        "A stream with 'mirror' accepts producers at both sites.",
        "run 'rhio demote --all' at the site that should be the standby (docs/operations/site-failover.md)";
    MoveUnfinished: "move-unfinished" =>
        "A promotion was interrupted, or a demoted stream has no successor or accepts producers again.",
        "run the command in the error (docs/operations/site-failover.md)";

    // Consumers

    ConsumersBehind: "consumers-behind" =>
        "A following consumer's position is more than 30 seconds old, so a forced promotion would replay more.",
        "check the connection to the author, and the consumer's reason in 'rhio status'; if the source site is lost, \
         see docs/operations/site-failover.md";
    ConsumersBothActive: "consumers-both-active" =>
        "A consumer is active at both sites, so messages can be processed twice.",
        "demote the subscription at the site whose application should stop; with one-way replication, pause or delete the \
         consumer at the source instead";
    ConsumersDiverged: "consumers-diverged" =>
        "Neither site's consumer follows the other's, because rhio cannot tell whose position is right.",
        "demote the subscription at the site whose position is wrong, then promote it with --force at the other";
    ConsumersNotActive: "consumers-not-active" =>
        "A consumer has been paused at both sites for more than 30 seconds.",
        "run 'rhio promote' at the site where its application should run";
    ConsumerBacklogMissing: "consumer-backlog-missing" =>
        "This site lacks messages that are pending for a consumer at the source, so a move would skip them.",
        "raise this stream's limits and replicate every subject of the consumer; let the application process the \
         missing messages at the source, or restore them with 'rhio resync'; if this site has lost its stream, see \
         docs/operations/disaster-recovery.md";
    ConsumersUnmatched: "consumers-unmatched" =>
        "A pattern in the subscription's `consumers` matches no consumer at either site.",
        "check its spelling, and that the publication's 'consumers' selects the consumer too";
    ConsumerUnsupported: "consumer-unsupported" =>
        "A selected consumer cannot follow its source.",
        "fix the cause named in the error, or narrow the subscription's 'consumers' to leave that consumer out";
    ConsumersOnQueue: "consumers-on-queue" =>
        "A publication of a work queue or an interest stream has `consumers`. A work queue is not published then.",
        "for site failover, use a stream with limits retention; to send the queue's messages to another site instead, \
         remove 'consumers' from the publication";
    ConsumersNotShared: "consumers-not-shared" =>
        "The subscription has `consumers`, but the author's publication shares none.",
        "on the author, add 'consumers' to the publication; or remove it from this subscription";

    // The state stream

    StateFailed: "state-failed" =>
        "A request to rhio's state stream failed.",
        "check the state stream (nats stream info RHIO) and the NATS server's log; rhio retries automatically";
    StateFull: "state-full" =>
        "The state stream is full, even after pruning.",
        "raise the state stream's limit (nats stream edit RHIO --max-bytes=SIZE); it needs 40 to 700 bytes per \
         message retained in published and subscribed streams (docs/operations/sizing.md)";
    StateMaxBytes: "state-max-bytes" =>
        "The account requires a stream size limit, or a lower one than the state stream has.",
        "set 'nats.state.max_bytes' to a size that the account allows for one stream, such as 1GiB";
    StateReplicas: "state-replicas" =>
        "The state stream cannot have the configured number of replicas.",
        "set 'nats.state.replicas' to a number that the account allows and the cluster has servers for";
    StateSubjects: "state-subjects-taken" =>
        "Another stream captures the state stream's subjects.",
        "remove '$RHIO.>' (or '>') from that stream's subjects, or set 'nats.state.stream' to that stream";
    StateMessageSize: "state-message-size" =>
        "A state record exceeds the message size limit of the server or state stream.",
        "raise max_payload on the NATS servers to at least 128 KiB, and remove max_msg_size from the state stream; \
         records are up to 64 KiB";
    StateDamaged: "state-damaged" =>
        "The state stream contains a record that rhio cannot read.",
        "inspect the message in the state stream and stop other clients from publishing to '$RHIO.>'; restore the \
         stream from a backup if you have one";
    PrivateKeyInUse: "same-key-twice" =>
        "Another process is using the same private key.",
        "run one rhio per private key, or set 'ha.enabled' on all that share it (nats micro info rhio lists the \
         processes)";
    NotEvicted: "previous-leader-connected" =>
        "A previous leader's connection to NATS is still open, and could write the same messages.",
        "stop that instance if it is frozen; keep the NATS server's write_deadline at 10s or less, and run no process \
         without 'ha' under this key";

    // Peers

    NotConnected: "peer-not-connected" =>
        "There is no connection to the peer.",
        "check that the peer is running, that its address is correct (an entry in 'nodes' overrides an invite's), and \
         that firewalls allow its UDP port (docs/operations/troubleshooting.md)";
    NoAddress: "peer-no-address" =>
        "No address is known for the peer.",
        "check that the peer is running; unless it dials this node, add 'endpoints' to its entry in 'nodes', or enable \
         discovery (docs/guides/discovery-and-relays.md)";
    PeerRefusesConnection: "peer-refuses-us" =>
        "The peer refused the connection because it does not know this node's key.",
        "add this node's public key (rhio id) to 'nodes' in the peer's configuration, or ask for a new invite if the \
         peer has removed this node";
    PeerTooOld: "peer-too-old" =>
        "This node refused the connection because the peer runs a release before 0.6.",
        "upgrade the peer (docs/operations/upgrade.md); replication then continues by itself";
    PeerNotJoined: "peer-not-joined" =>
        "An entry names a peer that has not joined and is not named in 'nodes'.",
        "run 'rhio invite --name NAME' here and 'rhio join' at the peer, or the reverse, or add it to 'nodes' with that name \
         (docs/guides/linking.md); no restart is needed";
    PeerNameConflict: "peer-name-conflict" =>
        "A joined peer is ignored because 'nodes' gives its name to another key.",
        "rename the entry in 'nodes', or remove the joined peer with 'rhio peers remove NAME'";
    AllowMissing: "allow-missing" =>
        "An entry without 'allow' admits nobody, because the node has, or had, several peers.",
        "add `allow: [NAME]` with its readers to each such entry, or add the line `access: known` to let every peer read \
         them; no restart is needed";
    CopyWritesWithheld: "copy-writes-withheld" =>
        "Another node's copy has captured messages at this site, and a pattern with '*' publishes them only after a \
         promotion.",
        "if applications write to this stream at both sites, add an entry with its exact name to 'publish.streams'; if it \
         captures the subjects of a local service, add it to the subscription's 'exclude' and delete the copy \
         (docs/guides/patterns.md)";
    PeerKeyDuplicated: "peer-key-duplicated" =>
        "Several running nodes use one peer's key, as clones of a disk image do.",
        "give each node a key of its own and link it under that key (docs/guides/linking.md); instances of one node need \
         the same NATS and 'ha.enabled'; this clears 30 seconds after only one is left";
    ClockSkew: "peer-clock-skew" =>
        "A peer's clock differs from this node's by more than two seconds.",
        "synchronize the clocks of both hosts and of their NATS servers, for example with NTP";
    FutureValue: "value-from-future" =>
        "A KV key or object that several sites write has a future timestamp, so it beats later writes and the sites differ.",
        "correct the clocks of the NATS servers and of this host, then put or delete the key again at the site that the \
         error names (docs/guides/kv-and-object-stores.md)";
    RelayTls: "relay-tls" =>
        "The TLS handshake with a relay failed.",
        "renew the relay's certificate, use a host name that it lists, or add its CA to 'network.relay_ca'; check this \
         host's clock";
    RelayProxy: "relay-proxy" =>
        "The HTTP proxy is unreachable, or refused the connection to a relay.",
        "check 'network.proxy' or HTTPS_PROXY, its credentials, and that the proxy allows CONNECT to the relay's host and \
         port";
    RelayNotConnected: "relay-not-connected" =>
        "A relay is unreachable or refused this node, and no other relay is connected.",
        "check that the relay is running, that its TCP port is reachable (set 'network.proxy' if this site needs one), and \
         that its 'nodes' lists this node's public key";
    PatternRefused: "pattern-refused" =>
        "A pattern selects a stream, bucket or node that it cannot replicate.",
        "correct the entry or remove the cause, or leave it out with a narrower pattern; a stream can also go \
         into 'exclude'";
    StandbyIncomplete: "standby-incomplete" =>
        "A pattern with `consumers` selects a stream that this site lacks, or whose copy has other settings.",
        "`rhio status` names each stream with its remedy; if a move does not need one, add it to 'exclude'";
    SubscriptionOverlaps: "subscription-overlaps" =>
        "Two subscriptions into one stream conflict in subject, start or local_subject, and name the same author once by name and once by key.",
        "remove one of them, or make their subjects disjoint";
    OverlapBehind: "overlap-behind" =>
        "An overlapping subscription writes some of this one's messages, and is paused, blocked or catching up.",
        "resume the subscription that the message names, or fix what it waits for; no action is needed while it catches up";
    HistoryUnverified: "history-unverified" =>
        "Subjects have moved to this subscription, and nothing confirms which of their messages were delivered before.",
        "set the subscription's 'start' as the message says (docs/guides/scaling-out.md)";
    HistoryPresumed: "history-presumed" =>
        "A subscription without a checkpoint has skipped messages that the destination lacks, because it holds later ones.",
        "no action needed if one subscriber wrote all of these subjects; if several did, fetch the messages as the notice in \
         'rhio status' says; the notice lasts until a resync";
    NotPublished: "not-published-for-us" =>
        "The author does not publish this data, or denies this node access to it.",
        "on the author, add it to 'publish', and add this node's public key to 'nodes' or the publication's 'allow'; \
         a name in 'allow' must match 'rhio peers' there";
    NothingPublished: "author-publishes-nothing" =>
        "The author has no matching publication, or that publication is starting or waiting.",
        "run 'rhio status' on the author: fix the publication if it is waiting; if it is not listed, compare this \
         'subject' with the author's 'publish'";
    SubjectUnmatched: "subject-matches-nothing" =>
        "The author has published messages, but none that matches the subscription's subject is in the destination.",
        "check the subscription's 'subject' against the author's messages; no action needed if such messages are yet to be \
         published";
    NotRepublished: "not-republished" =>
        "A published stream or bucket holds items that were replicated from another node, and rhio never republishes those.",
        "subscribe to their author; a node in between can forward them (docs/guides/forwarding.md); no action needed \
         if only the publishing node's own items are wanted";
    PeerUnavailable: "peer-unavailable" =>
        "The peer is connected but cannot serve the data now.",
        "run 'rhio status' on the peer; rhio retries automatically";
    PeerLacksFeature: "peer-lacks-feature" =>
        "The peer's release lacks a capability that a setting or command needs.",
        "upgrade rhio on the peer, or remove the setting that needs it";
    SourceUnavailable: "source-unavailable" =>
        "The author is connected, but a request about its source stream failed.",
        "run 'rhio status' on the author, and check the permissions of its NATS user (docs/reference/permissions.md)";
    NoReplicaHasData: "held-by-nobody" =>
        "The author is unavailable and no reachable replica has the next data.",
        "start the author or a replica that has the data; to continue without the missing messages, set 'missing: \
         skip' on the subscription";
    Forked: "author-forked" =>
        "The author signed two conflicting versions of one log.",
        "check whether two processes use the author's key, or its NATS was restored from a backup; if neither, stop \
         trusting that key; the evidence is at /api/v1/forks, and this clears after 7 days (docs/operations/alerts.md)";
    ConnectionLost: "peer-connection-lost" =>
        "The connection to the peer was lost.",
        "rhio reconnects automatically; if this repeats, check the network between the nodes";
    NoProgress: "no-progress" =>
        "Replication stalled or the peer timed out.",
        "rhio retries automatically; if this repeats, check the network between the nodes";
    Violation: "peer-violation" =>
        "The peer sent data that violates the protocol or fails verification.",
        "the data was rejected; check the peer's version and log (docs/operations/alerts.md)";
    NoSocket: "udp-not-bound" =>
        "The UDP port for peer connections is not bound.",
        "check that no other process uses the UDP port, then restart rhio";

    // Buckets

    BucketMissing: "bucket-missing" =>
        "The bucket does not exist.",
        "create the bucket; rhio resumes automatically";
    BucketNotCreated: "bucket-not-created" =>
        "A subscription with `create` cannot create its bucket.",
        "fix the cause named in the error, or create the bucket yourself; rhio resumes automatically";
    BucketRoot: "bucket-root" =>
        "The directory in `s3.endpoint` is missing, inaccessible, or on a drive that is not mounted.",
        "mount the drive, or create the directory and give rhio's user access; if you replaced it with an empty one, \
         create any bucket's folder in it";
    S3Credentials: "s3-credentials" =>
        "The S3 server rejected the credentials as unknown, wrong or expired.",
        "correct the access key and secret in 's3.credentials', or renew them at their provider; \
         check that no proxy alters signed requests";
    S3Permission: "s3-permission" =>
        "Access to the bucket or an object was denied.",
        "allow rhio's S3 credentials (for a directory, its OS user) to list, read and write this bucket (a source \
         needs no writes; see docs/reference/permissions.md); if the policy allows only a prefix, the entry's prefix must \
         be inside it";
    S3Unsigned: "s3-no-credentials" =>
        "The S3 credential provider returned no credentials.",
        "fix the credential provider (docs/reference/configuration.md), or set 's3.credentials'";
    S3Clock: "s3-clock" =>
        "Clock skew between this host and the S3 server invalidates request signatures.",
        "synchronize the clocks of this host and the S3 server";
    S3Region: "s3-region" =>
        "The request was signed for the wrong region.",
        "set 's3.region' and 's3.endpoint' to the bucket's region and endpoint";
    S3Refuses: "s3-refuses" =>
        "The S3 server denied access without giving a reason.",
        "check 's3.credentials' and the bucket policy";
    BucketUnavailable: "bucket-unavailable" =>
        "The S3 server is unreachable or returned an error.",
        "correct the setting that the error names, if any; otherwise \
         check that the S3 server is running, and that 's3.endpoint', 's3.style' and 's3.ca' are correct; if \
         the error names a proxy, check that first, or add the S3 host to NO_PROXY; rhio retries automatically";
    S3Retrying: "s3-retrying" =>
        "The S3 server keeps failing or throttling requests, which slows replication.",
        "check the S3 server's load and log, or raise the provider's request limit; rhio retries automatically";
    BucketFull: "bucket-full" =>
        "The bucket's quota or disk is full.",
        "free space in the bucket, or raise its quota; rhio resumes automatically";
    NoS3: "s3-not-configured" =>
        "A bucket is configured, but the configuration has no 's3' section.",
        "add an 's3' section to the configuration";
    BucketName: "bucket-name" =>
        "The bucket name is not valid for this endpoint.",
        "correct the bucket name in the configuration";
    BucketEmpty: "bucket-lists-empty" =>
        "A published bucket that had objects now lists as empty.",
        "if it was emptied on purpose, run 'rhio confirm-deletes BUCKET' on this node; otherwise repair its storage";
    RolledBack: "bucket-rolled-back" =>
        "A bucket was wiped or restored from a backup. With 'mirror', its changes are held while it is refilled. \
         As a destination of 'move', it has lost moved objects.",
        "with 'mirror', keep the other site connected until the refill ends; copy lost moved objects back; to accept \
         the bucket as it is, run 'rhio confirm-deletes BUCKET' on this node";
    ThirdNodeCopies: "bucket-has-third-node-copies" =>
        "A bucket with 'mirror' holds copies from a third node, which the other site does not get.",
        "move those copies to another bucket, or subscribe without 'mirror'; if their author is lost for good, remove it \
         from this node's peers, and the copies become this site's objects";
    NotificationsMissing: "s3-events-missing" =>
        "A listing found changes that no bucket notification reported. Such changes replicate late.",
        "check that the S3 server is connected to NATS, and sends this bucket's put and delete events to the subject \
         in 's3.events'";
    SourceReplaced: "source-folder-replaced" =>
        "A published folder was replaced, as by an unmount, and the new one lacks published files.",
        "mount or restore the original folder; to publish the deletes instead, run 'rhio confirm-deletes BUCKET' on \
         this node";
    SameBucket: "destination-is-source" =>
        "A subscription writes to the bucket or folder that its author publishes.",
        "correct 's3.endpoint', 'local_bucket' or 'local_prefix' at the subscriber; if the buckets do differ, delete the \
         '.rhio-probe-bucket-' objects in the author's and restart the subscriber";
    ObjectKeyInUse: "object-key-taken" =>
        "The key is used by a destination object that was not replicated from this author.",
        "to take the author's version too, rename the object in the destination bucket, which may be its only copy, \
         then run 'rhio resync' for the subscription; or subscribe into another bucket";
    BackupFailed: "object-backup-failed" =>
        "The backup or second key of a replicated object has failed, so the object is not replaced or deleted.",
        "allow rhio to list, read and write the destination and its 'backup_prefix', free space in the bucket, or \
         restore an archived copy; rhio retries automatically";
    ObjectChanging: "object-changing" =>
        "The object changed while rhio was reading or writing it.",
        "no action needed; rhio retries until the object stops changing";
    ObjectArchived: "object-archived" =>
        "The object is in an archive storage class and cannot be read.",
        "restore the object from the archive, or delete it; other objects are not affected";
    S3Unconditional: "s3-unconditional" =>
        "The S3 server has no conditional PUT or DELETE, so the request could destroy an application's concurrent write.",
        "if no application writes a key while rhio writes, moves or deletes it, set 'exclusive: true' on the bucket's \
         entry; otherwise enable the bucket's versioning (see docs/reference/s3.md)";
    ObjectRetained: "object-retained" =>
        "A retention period or legal hold prevents changing the object.",
        "wait for the retention period to end, or lift it or the legal hold; rhio retries automatically, and other \
         objects are not affected";
    ObjectUnsuitable: "object-unsuitable" =>
        "The object's key or metadata is not supported.",
        "rename the object at the source, or subscribe into a bucket that supports it (docs/reference/s3.md)";
    NotAnObject: "not-an-object" =>
        "A directory bucket contains a link, pipe, socket or other special file.",
        "replace it with a regular file or folder if it should be replicated, or add it to the publication's 'exclude'";
    ObjectUnreadable: "object-unread" =>
        "The author cannot read the object.",
        "on the author, fix the cause that the error names: grant rhio read access to the object, restore it from the \
         archive, finish writing it, lower 's3.settle' if it is replaced more often than that, or free space in \
         'blobs_dir'; rhio resumes automatically";
    ContentFailed: "object-content-failed" =>
        "The object's content was truncated or could not be read.",
        "rhio retries automatically; if this repeats, check the logs of rhio and the S3 server";
    ObjectLostAfterWrite: "object-not-kept" =>
        "The S3 server lost or corrupted an object after confirming the write.",
        "check the S3 server's disks and log; rhio replicates the object again";
    ObjectMissed: "object-missed" =>
        "The object expired or was deleted at the author before it was replicated.",
        "if it is needed, put it again at the source, and keep objects there for longer than a subscriber may be \
         offline; this clears after 15 minutes";
    PrefixUnmatched: "prefix-matches-nothing" =>
        "No object of the author has the prefix of a subscription or publication.",
        "check the entry's 'prefix' against the author's keys; no action needed if such objects are yet to be written";
    ReceiptTruncated: "receipt-truncated" =>
        "A bucket's receipt has reached its size limit and leaves out the newest objects, so 'rhio wait' fails for them.",
        "wait for the author to compact its catalog; if the subscriber stores only a scattered part of \
         millions of objects, split the bucket into several";
    PinsLost: "pins-lost" =>
        "An on-demand subscription's bucket has replicated objects, but the state stream has no record of them or of any pins.",
        "pin the prefixes again with 'rhio pin'; to go on without pins, run 'rhio unpin NODE/BUCKET'";
    MovedParts: "table-has-moved-parts" =>
        "A job's '_SUCCESS' is held, because its folder has moved parts of an earlier run, which the job may have replaced.",
        "if the job has replaced them, take them out of the folder, and run 'rhio resync'; if the jobs only add parts, \
         set 'commit_markers: []' on the subscription (docs/guides/move.md)";
    MarkerHeld: "commit-marker-held" =>
        "A commit marker is waiting for data that was written before it.",
        "no action needed while that data is being transferred; if it is listed as failing, fix its error \
         (docs/guides/buckets.md)";
    AwaitingVerdict: "awaiting-verdict" =>
        "An object is held back until more than half of the voters find it valid.",
        "see who has voted with the command in the error, and check the voters' validators (docs/guides/validation.md)";
    ObjectInvalid: "object-invalid" =>
        "An object is held back because more than half of the voters find it invalid.",
        "read their reasons with the command in the error; replace the object at its author, or change the votes \
         (docs/guides/validation.md)";
    DeletesHeld: "deletes-held" =>
        "A mass delete by the author, or in the destination bucket, is waiting for confirmation.",
        "if the deletes are intended, confirm them with the command in the error (docs/guides/buckets.md)";
    OverwritesHeld: "overwrites-held" =>
        "A mass overwrite by the author is waiting for confirmation.",
        "if the new versions are intended, confirm them with the command in the error; otherwise restore the objects at \
         the source (docs/guides/restore.md)";
    MoveBlocked: "move-blocked" =>
        "A publication with 'move' cannot delete originals, or cannot count a node's copies.",
        "follow the error; the originals stay until then (docs/guides/move.md)";
    MoveByAge: "move-by-age" =>
        "The file system does not tell whether a file is open, so only its age decides when it moves.",
        "set 'move.min_age' above the longest pause of a program that writes there";
    MoveVersioned: "move-versioned" =>
        "The bucket of a publication with 'move' has versioning, so a delete may free no space.",
        "make sure that a lifecycle rule expires the bucket's noncurrent versions";
    JournalFailed: "journal-failed" =>
        "The history that 'rhio restore' needs cannot be written under 'backup_prefix'.",
        "let rhio list and write there; replication continues, and rhio retries (docs/guides/restore.md)";
    DeletesPending: "deletes-pending" =>
        "Objects in a bucket with 'mirror' were deleted here, and the other site still has them.",
        "remove the cause in the error, or restore deleted copies with 'rhio resync' (docs/guides/buckets.md)";
    BlobsDir: "blobs-dir" =>
        "The directory in 'blobs_dir' cannot be used.",
        "check that 'blobs_dir' exists, is writable and has free space";
    IndexDisk: "index-disk" =>
        "A bucket's index cannot be kept on disk, so it is kept in memory and rebuilt at each start.",
        "make the folder in the error writable, free space on its disk, or raise 'index_max_size'; then restart rhio \
         (docs/operations/sizing.md)";
    IndexCorrupt: "index-corrupt" =>
        "A bucket's index file was corrupt and has been deleted.",
        "rhio rebuilds the index from the state stream; if this recurs, check the disk of 'blobs_dir'";
    IndexTooLarge: "index-too-large" =>
        "A bucket has more objects than one publication or subscription supports, or than fit in memory without a disk.",
        "give rhio the disk or memory that the error names, or split the bucket by prefix; then restart rhio \
         (docs/operations/sizing.md)";

    // Shards

    ShardCopyPending: "shard-copy-pending" =>
        "A copy waits until its new owners have replicated and verified it.",
        "no action needed; if the count does not fall, run 'rhio status' on the member named in the error";
    ShardUnreachable: "shard-member-unreachable" =>
        "A copy waits because one of its owners is unreachable.",
        "start that member, and check its entry in 'nodes'; if it is gone for good, remove it from 'shard.among' on all \
         members";
    ShardDiffers: "shard-config-differs" =>
        "A copy waits because one of its owners does not own it under its own configuration.",
        "give all members the same 'shard' and 'prefix'; the handover continues automatically";
    ShardAccess: "shard-access-denied" =>
        "A copy waits because no valid forwarding grant admits both this node and an owner.",
        "on the author, allow all members to read the bucket and keep 'forwarding.valid_for' above 0; members renew \
         the grant when they reach the author";
    ShardCopyLost: "shard-copy-lost" =>
        "A copy waits because an owner's copy was deleted or overwritten in its bucket.",
        "on that member, remove the overwritten objects and run 'rhio resync' for the subscription";
    ShardSameBucket: "shard-same-bucket" =>
        "Two shard members write to the same bucket, so they share one copy.",
        "give each member its own bucket or 'local_prefix'; if they have one, delete the '.rhio-probe-shard-' objects \
         from the other member's bucket";
    ShardDeleteDenied: "shard-delete-denied" =>
        "A copy was handed over, but the bucket denies its deletion.",
        "allow rhio's S3 credentials to delete objects in this bucket; rhio retries within 5 minutes";
    ShardCopyUnlisted: "shard-copy-unlisted" =>
        "A leaving shard member stores objects that no other member can fetch, because the catalog does not offer them.",
        "move them out of this member's bucket, or delete them there, before you retire it; rhio checks again within 5 \
         minutes";
    ShardPaused: "shard-handover-paused" =>
        "A copy is not deleted while its subscription is paused.",
        "resume the subscription (rhio resume)";

    // Blobs that messages refer to

    BlobNoBucket: "blob-no-bucket" =>
        "A message references a blob, but there is no bucket to store it in.",
        "set 'import.bucket' (and 's3'); blobs referenced within the last day are then fetched";
    BlobRefused: "blob-refused" =>
        "A file that a message refers to cannot be stored: its key is taken, or the import bucket drops rhio's metadata.",
        "rename the object that has the blob's key, or set 'import.bucket' to another bucket";
    BlobUnavailable: "blob-unavailable" =>
        "No connected peer serves a named blob, or the import bucket is failing.",
        "check that a connected peer publishes the content in a bucket that this node may read, and that \
         'import.bucket' exists; rhio retries for a day";
    BlobAbandoned: "blob-abandoned" =>
        "Referenced blobs were dropped after a day of retries, or because too many were pending.",
        "find the hashes and reasons in the log, then republish the messages; this clears 15 minutes after the last \
         occurrence";

    // Collections

    CollectionFailed: "collection-failed" =>
        "A collection cannot read or write its streams.",
        "rhio retries automatically; if this persists, run `rhio check`, and check JetStream's limits and the \
         permissions of rhio's NATS user";
    CollectionFull: "collection-full" =>
        "A collection refuses writes because one of its streams, the account or the server is out of storage.",
        "raise the stream's limit (nats stream edit), or free or add JetStream storage; do not purge the delta stream";
    CollectionPurgeFailed: "collection-purge-failed" =>
        "An erased entity's deltas cannot be deleted from this site's streams, so the site has not confirmed the erasure.",
        "allow rhio's NATS user $JS.API.STREAM.MSG.DELETE for the collection's delta stream, which must not have \
         deny_delete; rhio retries automatically";
    CollectionStaleReads: "collection-stale-reads" =>
        "A collection's replicated KV bucket allows direct get, so a get can miss an acknowledged write.",
        "run `nats stream edit <stream> --no-allow-direct`, then restart the clients that have the bucket open";
    CollectionSyncFailed: "collection-sync-failed" =>
        "Comparing a collection with another member, or fetching its deltas, fails.",
        "rhio retries automatically; if this persists, check that member's status and log";
    CollectionMismatch: "collection-mismatch" =>
        "Another member defines a collection differently, so the two views can differ.",
        "give the collection the same members, 'former_members', 'schema' and 'resolve' at every site";
    CollectionRecovering: "collection-recovering" =>
        "A collection lost deltas at this site and has not caught up with another member.",
        "start or reconnect another member, and rhio recovers the deltas automatically; until then, entities may be missing \
         or outdated here (docs/guides/collections.md)";
    CollectionMemberUnresolved: "collection-member-unresolved" =>
        "A name in a collection's members has no key at this site, so that member's writes are ignored.",
        "link this site with that member, in 'nodes' or with 'rhio invite' (docs/guides/linking.md), or replace the name by \
         its public key in 'members', 'former_members' or 'validation.voters'";
    ValidatorFailed: "validator-failed" =>
        "The site's validator is missing, slow or failing, so objects have no vote from this node.",
        "check that a validator replies on 'validation.subject' within 'validation.timeout', and that rhio's NATS user \
         may publish to it; rhio retries automatically, and `rhio vote` settles one object (docs/guides/validation.md)";

    // The node

    NoLeader: "no-leader" =>
        "This instance is a standby and cannot reach a leader.",
        "stop any process that uses this key without 'ha.enabled'; otherwise a standby takes over within 15 s, provided \
         that NATS is up and all instances have the same 'nats' settings";
    ReplicaDiffers: "replica-config-differs" =>
        "This standby has other peers, publications or subscriptions than the leader.",
        "give every instance the same configuration, or a failover changes what is replicated; Kubernetes can take two \
         minutes to update all pods";
    ReloadRefused: "config-reload-refused" =>
        "The configuration is invalid, or its new NATS or S3 settings do not work, so the previous ones stay in effect.",
        "correct the configuration, or finish the change on the server; rhio keeps the previous settings until then, \
         and would not work with these after a restart";
    RestartRequired: "config-restart-required" =>
        "Changed configuration keys take effect only after a restart.",
        "restart rhio, or revert these keys";
    CertificateExpiring: "certificate-expiring" =>
        "A certificate that this process presents has less than 14 days, and less than a sixth of its lifetime, left.",
        "renew the certificate and replace its files; rhio needs no restart";
    CertificateExpired: "certificate-expired" =>
        "A certificate that this process presents has expired.",
        "renew the certificate and replace its files, or remove an expired one from its chain; rhio needs no restart; if \
         the date has not passed, correct this host's clock";
    NotStarted: "not-started" =>
        "A publication or subscription is still starting after a minute without progress.",
        "check that NATS and the S3 server respond; enable debug logging for details";

    Internal: "internal" =>
        "An unexpected error occurred in rhio.",
        "rhio retries automatically; if this persists, it is a bug; please report it with the log";
}

impl ErrorCode {
    /// Parses a code's name.
    pub fn find(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|error_code| error_code.code() == code)
    }
}
