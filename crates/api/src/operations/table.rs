//! The rows of the operation table, and the options of the commands that run as jobs.

use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::spec::AccessRule::{Metadata, Open, Protected};
use super::spec::{CollectionSpec, CommandSpec, HttpSpec, Input, Method, NatsSpec, Route, Scope, Subject};
use crate::model::{CommandResult, Invite, InviteRequest, Job, JoinRequest, JoinedPeer, PeerPublications};

/// Declares an enum from rows of `Variant: "summary" => spec`, so that `all()` cannot miss a variant.
macro_rules! operations {
    ($(#[$doc:meta])* $name:ident -> $spec:ty { $($variant:ident: $summary:literal => $row:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = $summary] $variant,)*
        }

        impl $name {
            /// All of them, in the order of the table.
            pub fn all() -> impl Iterator<Item = Self> {
                [$(Self::$variant),*].into_iter()
            }

            /// What it does, in one line.
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$variant => $summary,)*
                }
            }

            /// Its row.
            pub const fn spec(self) -> $spec {
                match self {
                    $(Self::$variant => $row,)*
                }
            }
        }
    };
}

operations! {
    /// An operation that only HTTP serves.
    HttpOp -> HttpSpec {
        Dashboard: "The dashboard" => open(get("/")),
        Icon: "The dashboard's icon" => open(get("/favicon.ico")),
        Liveness: "Liveness probe" => open(get("/livez")),
        Readiness: "Readiness probe" => open(get("/readyz")),
        Health: "Node health" => open(get("/health")),
        Metrics: "Metrics for Prometheus" => open(get("/metrics")),
        OpenApi: "This OpenAPI document" => open(get("/api/v1/openapi.json")),

        Status: "Full node status" => metadata(get("/api/v1/status")),
        Peers: "List peers" => metadata(get("/api/v1/peers")),
        PeerCount: "Count peers" => metadata(get("/api/v1/peers/count")),
        Publications: "List publications" => metadata(get("/api/v1/publications")),
        Subscriptions: "List subscriptions" => metadata(get("/api/v1/subscriptions")),
        Forks: "List log forks" => metadata(get("/api/v1/forks")),
        Operations: "List stored operations" => metadata(get("/api/v1/operations")),
        OperationCount: "Count stored operations" => metadata(get("/api/v1/operations/count")),
        Blobs: "List known objects" => metadata(get("/api/v1/blobs")),
        Obstacles: "List objects that fail to replicate" => metadata(get("/api/v1/obstacles")),
        Transfers: "List object transfers in progress" => metadata(get("/api/v1/transfers")),
        History: "Time series for the last five minutes" => metadata(get("/api/v1/history")),
        Collections: "List collections" => metadata(get("/api/v1/collections")),

        Catalog: "List own and subscribed catalogs" => metadata(get("/api/v1/catalog")),
        DownloadByHash: "Download an object or a byte range" => protected(get("/api/v1/content/{hash}")),
        DownloadByPath: "Download an object or a byte range" =>
            protected(get("/api/v1/content/{node}/{bucket}/{*key}")),
        UploadByQuery: "Upload an object into a published bucket" => protected(put("/api/v1/objects")),
        UploadByPath: "Upload an object into a published bucket" => protected(put("/api/v1/objects/{bucket}/{*key}")),

        Receipts: "List receipts" => metadata(get("/api/v1/receipts")),
        Wait: "Wait for receipts" => metadata(get("/api/v1/receipts/wait")),
        // A message's digest confirms a guess of its payload.
        Proof: "Export a proof for a message or object" => protected(get("/api/v1/proof")),

        Votes: "Get the validation votes on some content" => metadata(get("/api/v1/votes/{hash}")),
        Vote: "Cast or change this node's vote" => protected(put("/api/v1/votes/{hash}")),
    }
}

operations! {
    /// An operation that only NATS serves, or serves with another request or reply than its HTTP counterpart.
    NatsOp -> NatsSpec {
        Import: "Import a local file" => NatsSpec { subject: required(shared("import")), access: Protected },
        Status: "Full node status" => NatsSpec { subject: required(per_node("status")), access: Metadata },
        Vote: "Cast or change this node's vote" => NatsSpec { subject: per_node("vote"), access: Protected },
        Votes: "Get the validation votes on some content" => NatsSpec { subject: per_node("votes"), access: Metadata },
    }
}

const SUBSCRIPTION: Input = Input::Name(
    "The subscription's name or percent-encoded id, its destination stream or bucket, or a pattern's name.",
);
const SUBSCRIPTION_OR_ALL: Input = Input::Name("A subscription, as for `pause`, or `*` for all that have `consumers`.");
const PIN: Input = Input::Name("`NODE/BUCKET/PREFIX`, percent-encoded.");

operations! {
    /// An operator's command.
    Verb -> CommandSpec {
        Pause: "Pause a subscription" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/pause"),
            subject: per_node("pause"),
            input: SUBSCRIPTION,
            output: schema::<CommandResult>,
        },
        Resume: "Resume a paused subscription" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/resume"),
            subject: per_node("resume"),
            input: SUBSCRIPTION,
            output: schema::<CommandResult>,
        },
        Resync: "Re-fetch what a subscription's destination lacks" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/resync"),
            subject: required(per_node("resync")),
            input: SUBSCRIPTION,
            output: schema::<CommandResult>,
        },
        ConfirmDeletes: "Apply a bucket subscription's held deletes" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/confirm-deletes"),
            subject: required(per_node("deletes")),
            input: Input::Name("The subscription's name or percent-encoded id, or its destination stream or bucket."),
            output: schema::<CommandResult>,
        },
        Promote: "Hand a subscription's mirrors or consumers to this site's applications" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/promote"),
            subject: per_node("promote"),
            input: SUBSCRIPTION_OR_ALL,
            output: schema::<Job>,
        },
        Demote: "Pause a subscription's consumers, and let them follow the source" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/demote"),
            subject: per_node("demote"),
            input: SUBSCRIPTION_OR_ALL,
            output: schema::<Job>,
        },
        Verify: "Compare a subscription's destination with its source" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/verify"),
            subject: per_node("verify"),
            input: SUBSCRIPTION,
            output: schema::<Job>,
        },
        Restore: "Write a bucket subscription's objects as they were at a time" => CommandSpec {
            route: post("/api/v1/subscriptions/{name}/restore"),
            subject: per_node("restore"),
            input: SUBSCRIPTION,
            output: schema::<Job>,
        },
        Job: "Get the progress or the result of a job" => CommandSpec {
            route: get("/api/v1/jobs/{name}"),
            subject: per_node("job"),
            input: Input::Name("The job's id."),
            output: schema::<Job>,
        },
        Pin: "Keep a prefix of an on-demand subscription replicated" => CommandSpec {
            route: post("/api/v1/pins/{*name}"),
            subject: per_node("pin"),
            input: PIN,
            output: schema::<CommandResult>,
        },
        Unpin: "Stop replicating a pinned prefix" => CommandSpec {
            route: delete("/api/v1/pins/{*name}"),
            subject: per_node("unpin"),
            input: PIN,
            output: schema::<CommandResult>,
        },
        Invite: "Create a single-use invite" => CommandSpec {
            route: post("/api/v1/invites"),
            subject: per_node("invite"),
            input: Input::Json(schema::<InviteRequest>),
            output: schema::<Invite>,
        },
        Join: "Join an inviting node" => CommandSpec {
            route: post("/api/v1/peers"),
            subject: per_node("join"),
            input: Input::Json(schema::<JoinRequest>),
            output: schema::<JoinedPeer>,
        },
        ShowPeer: "List what a peer publishes to this node" => CommandSpec {
            route: get("/api/v1/peers/{name}/publications"),
            subject: per_node("show-peer"),
            input: Input::Name("The peer's name or public key."),
            output: schema::<PeerPublications>,
        },
        RemovePeer: "Remove a joined peer or revoke an open invite" => CommandSpec {
            route: delete("/api/v1/peers/{name}"),
            subject: per_node("remove-peer"),
            input: Input::Name("The peer's name or public key."),
            output: schema::<CommandResult>,
        },
        InheritPeers: "Copy the joined peers of this node's previous key" => CommandSpec {
            route: post("/api/v1/peers/{name}/inherit"),
            subject: per_node("inherit-peers"),
            input: Input::Name("This node's previous public key."),
            output: schema::<CommandResult>,
        },
    }
}

/// `version` is ignored, so that a reply over NATS can be written back.
const ENTITY: &[&str] = &["id", "properties", "add", "remove", "merge", "version"];

// With `{*id}`, an id with a slash gets the error about ids instead of an unknown route.
operations! {
    /// A read or a write of a collection.
    CollectionOp -> CollectionSpec {
        Create: "Create an entity, with a generated id unless one is given" => CollectionSpec {
            route: post("/api/v1/collections/{collection}/entities"),
            subject: per_collection("create"),
            content: ENTITY,
            parameters: &[],
        },
        Get: "Read an entity" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/entities/{*id}"),
            subject: per_collection("get"),
            content: &["id"],
            parameters: &["view", "author", "at", "expand"],
        },
        Put: "Replace or create an entity" => CollectionSpec {
            route: put("/api/v1/collections/{collection}/entities/{*id}"),
            subject: per_collection("put"),
            content: ENTITY,
            parameters: &[],
        },
        Patch: "Change properties of an entity, or create it" => CollectionSpec {
            route: patch("/api/v1/collections/{collection}/entities/{*id}"),
            subject: per_collection("patch"),
            content: ENTITY,
            parameters: &[],
        },
        Delete: "Delete an entity, or erase it at every member" => CollectionSpec {
            route: delete("/api/v1/collections/{collection}/entities/{*id}"),
            subject: per_collection("delete"),
            content: &["id"],
            parameters: &["erase"],
        },
        Erasure: "Show which members have confirmed an entity's last erasure" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/erasures/{*id}"),
            subject: per_collection("erasure"),
            content: &["id"],
            parameters: &[],
        },
        Batch: "Replace or create many entities" => CollectionSpec {
            route: post("/api/v1/collections/{collection}/batch"),
            subject: per_collection("batch"),
            content: &[],
            parameters: &["keep_newest"],
        },
        Ids: "List entity ids" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/ids"),
            subject: per_collection("ids"),
            content: &[],
            parameters: &["prefix", "author", "at", "limit", "cursor"],
        },
        List: "List entities" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/entities"),
            subject: per_collection("list"),
            content: &[],
            parameters: &["prefix", "view", "author", "at", "expand", "check_import", "limit", "cursor"],
        },
        Deltas: "List deltas" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/deltas"),
            subject: per_collection("deltas"),
            content: &[],
            parameters: &["entity", "author", "at", "limit", "cursor"],
        },
        Count: "Count deltas" => CollectionSpec {
            route: get("/api/v1/collections/{collection}/deltas/count"),
            subject: per_collection("count"),
            content: &[],
            parameters: &["entity", "author", "at"],
        },
    }
}

const fn get(path: &'static str) -> Route {
    Route { method: Method::Get, path }
}

const fn post(path: &'static str) -> Route {
    Route { method: Method::Post, path }
}

const fn put(path: &'static str) -> Route {
    Route { method: Method::Put, path }
}

const fn patch(path: &'static str) -> Route {
    Route { method: Method::Patch, path }
}

const fn delete(path: &'static str) -> Route {
    Route { method: Method::Delete, path }
}

const fn open(route: Route) -> HttpSpec {
    HttpSpec { route, access: Open }
}

const fn metadata(route: Route) -> HttpSpec {
    HttpSpec { route, access: Metadata }
}

const fn protected(route: Route) -> HttpSpec {
    HttpSpec { route, access: Protected }
}

const fn shared(name: &'static str) -> Subject {
    Subject { name, scope: Scope::Shared, is_required: false }
}

const fn per_node(name: &'static str) -> Subject {
    Subject { name, scope: Scope::SharedAndNode, is_required: false }
}

const fn per_collection(name: &'static str) -> Subject {
    Subject { name, scope: Scope::Collection, is_required: false }
}

const fn required(subject: Subject) -> Subject {
    Subject { is_required: true, ..subject }
}

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// An option. HTTP carries it in the query or in a JSON body, and NATS in a JSON object beside `name`.
#[derive(Clone, Copy, Debug)]
pub struct CommandOption {
    /// Its name.
    pub name: &'static str,
    /// What it does.
    pub description: &'static str,
    /// Whether it is a boolean rather than a string.
    pub is_flag: bool,
}

const CONSUMER: CommandOption =
    string("consumer", "Move only the consumer with this exact name. Default: all that `consumers` selects.");
const DRY_RUN: CommandOption =
    flag("dry_run", "Change nothing. Without `force`, the job fails unless the standby is ready.");
const FORCE: CommandOption = flag("force", "Do not wait for the source. Messages may be skipped or replayed.");
const DEEP: CommandOption = flag("deep", "Also rehash the content.");
const PRUNE: CommandOption = flag("prune", "Also remove KV keys that the source no longer has. The result is a `Job`.");
const TIMEOUT: CommandOption =
    string("timeout", "How long the source may take to drain, such as `90` or `5m`. Default 60 s.");
const AT: CommandOption = string("at", "The time, in RFC 3339. Required.");
const TO: CommandOption = string("to", "`BUCKET` or `BUCKET/PREFIX` for the objects. Required.");
const PREFIX: CommandOption = string("prefix", "Restore only the author's keys with this prefix.");
const CHECK_ONLY: CommandOption =
    flag("dry_run", "Write nothing. The job fails unless every object could be restored.");
const WAIT: CommandOption = string("wait", "Seconds to wait for the job's end. Default and maximum 15.");
const POLL: CommandOption = string("wait", "Seconds to wait for the job's end. Default 0, maximum 15.");

const fn flag(name: &'static str, description: &'static str) -> CommandOption {
    CommandOption { name, description, is_flag: true }
}

const fn string(name: &'static str, description: &'static str) -> CommandOption {
    CommandOption { name, description, is_flag: false }
}

impl Verb {
    /// The options that it takes besides a name.
    pub fn options(self) -> &'static [CommandOption] {
        match self {
            Self::Promote => &[CONSUMER, DRY_RUN, FORCE, TIMEOUT, WAIT],
            Self::Demote => &[CONSUMER, WAIT],
            Self::Verify => &[DEEP, WAIT],
            Self::Restore => &[AT, TO, PREFIX, CHECK_ONLY, WAIT],
            Self::Resync => &[PRUNE, WAIT],
            Self::Job => &[POLL],
            _ => &[],
        }
    }
}
