//! Generates the configuration reference, and checks the descriptions and defaults that it states.

use rhio_config::{CHAPTERS, DEFAULT_BIND_PORT, DEFAULT_MAX_DIRECT, Forwarding, KeyInfo, KeyKind, Nats, S3, keys};
use rhio_core::settings::net::DEFAULT_ADDRESS_PORT;

use crate::support::{load, load_with};

const INTRODUCTION: &str = r#"<!-- Generated from the source by `make docs`. -->
# Configuration

rhio reads one YAML file: `--config`, else `./config.yaml`, else `$XDG_CONFIG_HOME/rhio/config.yaml`
(`~/.config/rhio/config.yaml`), else `rhio/config.yaml` in a folder of `$XDG_CONFIG_DIRS`, which the image sets to `/etc`.
Without one, the daemon uses the defaults, and commands look for [the packaged service](#the-packaged-service).

[`config.example.yaml`](../../config.example.yaml) shows every key, and [`rhio config`](cli.md#rhio-config) prints the effective
values. Paths may start with `~/`. Relative paths refer to the working directory, not to the file's folder. Anchors and merge keys
(`<<`) are supported.

Precedence is option, environment variable, file, default. An invalid configuration exits with status 2 and lists each error with
its file, line and key.

A variable is `RHIO_` plus the key in capitals, with `__` between levels: `RHIO_NATS__CREDENTIALS__PASSWORD=secret`. Lists and
sections are YAML or JSON: `RHIO_NODES='[{public_key: "…"}]'`. A variable that sets a NATS login
method replaces the file's method. The original rhio's variables without the prefix, such as `BIND_PORT`, are ignored with a warning.

## Empty values

| Without a value, or `null` | Result |
| --- | --- |
| `allow` | It admits nobody, like `[]`. rhio warns, and status shows a notice. |
| A key that restricts something: `bind_address`, `http_bind_address`, `network_id`, `api.require_token`, `api.tls`, `relay.tls`, `relay.require_bound_login`, `nats.tls`, `forwarding.enabled`, `forwarding.valid_for`, `network.gossip`, `publish.s3_buckets[].prefix`, `publish.s3_buckets[].include`, `publish.s3_buckets[].move.copies`, `publish.s3_buckets[].move.min_age`, `publish.nats_subjects[].signatures`, `subscribe.s3_buckets[].require`, `s3.encryption`, `s3.kms_key_id`, `network.rate_schedule[].days`, `network.rate_schedule[].from`, `network.rate_schedule[].to`, `network.rate_schedule[].time_zone` | An error. Set or remove the key. |
| Any other list or section | It is empty, or has its default. |
| Any other key | It is unset. rhio warns, unless you write `null`. |

An empty variable does not override the file. If nothing else sets its key, it is an error for the keys above, and a warning for others.

## The packaged service

A command that finds no other file reads `/etc/rhio/config.yaml`. It then resolves the file's relative paths, `~/` and the default
paths in `/var/lib/rhio`, as [the service](../guides/install.md#run-as-a-service) does. It does not see variables that a systemd drop-in
sets, so keep settings in the file, and secrets in [their own files](#secret-files).

| Case | Result |
| --- | --- |
| The daemon, `relay`, `init` and `keygen` | They do not look for the file, so a second process never starts with the service's key. |
| `--url` | The file is not read, so the service's API token goes to no other node. Pass `--token-file`. |
| An option or variable sets the private key, `bind_port` or `http_bind_port`; or the working directory has another key file | The command is for another node, and the file is not read. |
| The user may not read the file | `check`, `config` and `id` exit with 2. Other commands print a warning and use the defaults. |

## Editor support

[`config.schema.json`](../config.schema.json) is a JSON Schema for completion and validation in editors. With the YAML language
server, copy it beside the file and add the first line `# yaml-language-server: $schema=config.schema.json`.

The schema expects canonical values, such as `9102` and `true`, although rhio also reads `"9102"` and `Yes`. It does not cover every
rule, such as overlapping entries; `rhio check --offline` does.

## Private key

The first of these applies. The log event `key_loaded`, `rhio check` and `rhio id --json` name the source.

1. An existing file at `private_key_path`.
2. A path from `--private-key-path` or `RHIO_PRIVATE_KEY_PATH`, where the key is then generated.
3. The variable `PRIVATE_KEY`, with 64 hex digits. No file is written, and a malformed value is an error.
4. `private.key` in the working directory, unless `private_key_path` is set.
5. A new key at `private_key_path`. rhio refuses instead if the path is relative and that key exists beside the configuration file.

`PRIVATE_KEY` and `private.key` are the original rhio's sources. rhio warns if it ignores one that holds another key.

## Notations

| Type | Examples | Rules |
| --- | --- | --- |
| Number | `9102`, `"9102"`, `1_000`, `1e3` | Decimal, quoted or not. |
| Boolean | `true`, `Yes`, `off`, `"false"` | `true`, `t`, `yes`, `y`, `on`, `enabled`, `1` and their opposites, in any case. |
| Duration | `500ms`, `1m30s`, `1.5h`, `7d` | Go's notation, plus `d`, `w` and `y` (365 days). A number alone is seconds. |
| Size | `1Gi`, `1.5GiB`, `1GB`, `500M`, `1e9` | As in nats-server, in any case: `1G` is 10⁹ bytes; `1Gi`, `1GiB` and `1GB` are 2³⁰. At least `1MiB`. |
| Rate | `100Mbit/s`, `100Mbps`, `2MB/s`, `10MiB/s` | `bit` and `b` are bits, `B` is bytes. `MB/s` is 10⁶ bytes per second and `MiB/s` is 2²⁰. At least `64kbit/s`. `10M` and `10mbps` are ambiguous and rejected. |

The file is YAML or JSON in UTF-8, or in UTF-16 with a byte order mark, with LF or CRLF line endings. rhio does not expand
`${VARIABLE}` in values. It ignores the service-link variables that Kubernetes sets, such as `RHIO_PORT=tcp://…` and
`RHIO_SERVICE_HOST`.

Put secrets in single quotes: unquoted, YAML reads a leading `!`, `&`, `*` or `#` as syntax, which rhio rejects. A secret that looks
like a number is used as written. Newlines at the end of a secret are removed, with a warning. To send one to NATS, write `%0A` in
the credentials of `nats.endpoint`.

## Names

A name has 1 to 40 ASCII letters, digits, `-` and `_`, starts with a letter or a digit, and is case-sensitive. It must not look like
a public key: rhio rejects 16 hex digits in a row, and 8 or more that make up the whole name. Names are local labels and are unique
among nodes, among publications and among subscriptions.

`node` and `allow` may name a peer that is not in `nodes`. The name then refers to the peer that joins under it; until then a
subscription waits and an `allow` item grants nothing. rhio warns if such a name is one typo away from a name in `nodes`.

## Patterns

`*` matches any characters in `match` and `exclude` of `streams`, in `bucket` and `remote_bucket`, and in a subscription's `node`.
A pattern matches the whole name and is case-sensitive. Quote a value that starts with `*` or `{`. See the
[guide](../guides/patterns.md).

| Variable | Needs a pattern in | Is replaced in |
| --- | --- | --- |
| `{node}` | `node` | `subject`, `local_subject`, `stream`, `create.subjects`, `remote_bucket`, and the keys of the next row |
| `{bucket}` | `remote_bucket` | `local_bucket`, `prefix`, `local_prefix`, `backup_prefix` |

Without its pattern, a variable is an error in a bucket name; elsewhere it is literal text, with a warning. In an entry with a
pattern, any other word in braces is an error.

Each matched bucket needs its own destination. So `local_bucket`, `local_prefix` or `prefix` must have `{bucket}`, or `{node}` if
only `node` is a pattern. Conflicts that depend on the matches appear in the status, as `pattern-refused`.

## Secret files

Every secret has a `_file` form, such as `password_file`, whose value is a path. The file is a regular text file of at most 64 KiB;
newlines at its end are ignored. A missing, unreadable or empty file is a configuration error, also for `rhio check --offline`.
Setting both forms is an error, except that a variable for one form overrides the other form in `config.yaml`.
"#;

const APPENDIX: &str = r#"
## Rate schedule

```yaml
network:
  max_rate: "20Mbit/s"   # outside all windows
  rate_schedule:
    - { days: "mon-fri", from: "08:00", to: "18:00", time_zone: "Europe/Berlin", max_rate: "1Mbit/s" }
    - { from: "22:00", to: "06:00", max_rate: "unlimited" }
```

The schedule limits what this node sends. `nodes[].max_rate` applies as well. rhio reads the clock every second, so a new window, a
reload or a clock adjustment also changes the rate of transfers in progress. Data that is already in flight is not delayed.
`rhio status` shows the rate in effect, and each change logs `send_rate_changed`.

| Case | Rule |
| --- | --- |
| `days` | English names or their first three letters, in any case; as one string or as a list. |
| `to` before `from` | The window crosses midnight and belongs to the day on which it starts. |
| `to` equal to `from` | The window lasts 24 hours. |
| No `from` and no `to` | The window is the whole day. |
| Daylight saving | Windows follow the local clock. A skipped time never matches, and a repeated one matches twice. |
| Zone data | From the host's zoneinfo, or from a built-in copy if the host lacks the zone. An unknown zone is an error. |
| A rate of 0 | An error, because acknowledgements must flow. To stop a subscription, use `rhio pause`. |

## Reload

rhio loads the configuration on SIGHUP, and when the file, a secret file, `creds_file`, a `nats.tls` file or `s3.ca` changes. It
polls them every two seconds and waits until they have been stable for half a second.

| Change | Effect |
| --- | --- |
| `nodes`, `publish`, `subscribe`, `collections`, `validation`, `access`, `name`, `api`, `config_revision`, `health_format`, `log_level`, `network.max_rate`, `network.rate_schedule`, `s3_gateway.credentials`, `s3_gateway.buckets` | Applied in place. Unchanged entries are not disturbed. |
| The credentials in `network.proxy` | Applied in place. |
| `nats.credentials`, `s3.credentials`, the content of `creds_file` and the `nats.tls` files | Tested, then applied in place. |
| The rest of `nats`, `s3` and `network`; `import`, `forwarding`, `tracing` | Replication restarts inside the process. HTTP stays up and peers reconnect. |
| `bind_port`, `bind_address`, `http_bind_port`, `http_bind_address`, `api.tls`, `network_id`, `private_key_path`, `blobs_dir`, `blobs_max_size`, `index_max_size`, `log_format`, `network.relays`, `network.relay_ca`, `network.compression`, `network.proxy`, `network.metered`, `s3_gateway.bind_port`, adding or removing `s3_gateway` | Needs a restart (`config-restart-required`). |

An invalid file is rejected as a whole. New `nats` or `s3` settings that do not work are tested again every two seconds, while the
other sections apply. In both cases the previous settings stay in effect (`config-reload-refused`). See
[Rotate credentials](../operations/administration.md#rotate-credentials).

### Config revision

To learn when a change is in effect, give each version of the file its own `config_revision` and poll the JSON field of that name.

| Route | Whose revision |
| --- | --- |
| `/readyz`, with 200 and 503 | That of the instance that receives the request. `null` until it has reached NATS. |
| `/api/v1/status` | The leader's. The listed entries are at least as new. `null` while no entries run. |

The revision covers `nodes`, `publish` and `subscribe`. It also changes while new `nats` or `s3` settings do not work; the same
status then lists `config-reload-refused`. An invalid file leaves it unchanged. Instances may differ in their revision.

## S3 credentials

Without `s3.credentials`, rhio uses the first configured source below and refreshes credentials before they expire. A configured
source that fails is an error; later sources are not tried. With no source, requests are unsigned. The log and `rhio check` name
the source in use.

| Order | Source | Setup |
| --- | --- | --- |
| 1 | Environment | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, optionally `AWS_SESSION_TOKEN`. |
| 2 | Web identity | On EKS, annotate the service account with `eks.amazonaws.com/role-arn`. |
| 3 | Shared files | `~/.aws/credentials` and `~/.aws/config`, re-read every minute. `AWS_PROFILE`, `AWS_SHARED_CREDENTIALS_FILE` and `AWS_CONFIG_FILE` apply; `credential_process` does not. |
| 4 | Container | An ECS task role or an EKS pod identity association. |
| 5 | Instance | An EC2 instance role; from a container, the metadata hop limit must be 2. `AWS_EC2_METADATA_DISABLED=true` skips it. |
"#;

fn table(heading: &str, keys: impl Iterator<Item = &'static KeyInfo>) -> String {
    let mut table = format!("\n## {heading}\n\n| Key | Default | Meaning |\n| --- | --- | --- |\n");
    for key in keys.filter(|key| !key.description.is_empty()) {
        let default = match (key.default_doc, key.default) {
            (Some(doc), _) => doc,
            (None, Some(literal)) => &format!("`{literal}`"),
            (None, None) if key.is_required => "required",
            (None, None) => "none",
        };
        table += &format!("| `{}` | {default} | {} |\n", key.path, key.description);
    }
    table
}

#[test]
fn the_configuration_reference_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for (heading, sections) in CHAPTERS {
        page += &table(heading, sections.iter().copied().flatten().filter(|key| !key.is_legacy));
    }
    page += &table("Keys of the original rhio", keys().filter(|key| key.is_legacy));
    testkit::check_generated("docs/reference/configuration.md", &(page + APPENDIX));
}

#[test]
fn every_key_has_a_description_and_an_example() {
    let example = include_str!("../../../../../config.example.yaml");
    for key in keys() {
        let is_section = keys().any(|other| other.path.starts_with(&format!("{}.", key.path)));
        assert!(is_section || !key.description.is_empty(), "{} is not described", key.path);
        let has_example = example.contains(&format!("{}:", key.name()));
        assert!(has_example || key.is_legacy, "config.example.yaml lacks {}", key.path);
    }
}

#[test]
fn setting_a_documented_default_changes_nothing() {
    let base = "s3: {}\nvalidation: {}\ntracing: {otlp_endpoint: 'http://collector'}\n\
                s3_gateway: {credentials: {access_key: a, secret_key: b}}\n";
    let defaults = load_with(base, &[]).unwrap().config;
    let mut compared = 0;
    for key in keys().filter(|key| key.kind() == KeyKind::Text) {
        let Some(literal) = key.default else { continue };
        let variable = format!("RHIO_{}", key.path.to_uppercase().replace('.', "__"));
        assert_eq!(load_with(base, &[(&variable, literal)]).unwrap().config, defaults, "{}", key.path);
        compared += 1;
    }
    assert!(compared > 20, "{compared}");
}

/// Crates that load no configuration take their defaults from the core.
#[test]
fn the_defaults_in_the_core_match_the_declared_ones() {
    let config = load("s3: {}\npublish: {s3_buckets: [b], nats_subjects: [{subject: s, stream: S}]}");
    assert_eq!(config.nats, Nats::default());
    assert_eq!(config.s3, Some(S3::default()));
    assert_eq!(config.forwarding, Forwarding::default());
    assert_eq!(config.bind_port, DEFAULT_BIND_PORT);
    assert_eq!(config.relay.address_port, DEFAULT_ADDRESS_PORT);
    assert_eq!(config.publish.s3_buckets[0].max_direct, DEFAULT_MAX_DIRECT);
    assert_eq!(config.publish.nats_subjects[0].max_direct, DEFAULT_MAX_DIRECT);
}
