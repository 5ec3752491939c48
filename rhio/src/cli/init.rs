//! `rhio init`: writes a first configuration file, a private key and an API token.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rhio_config::{Config, DEFAULT_BIND_PORT, DEFAULT_BLOBS_DIR, Overrides};
use rhio_core::settings::router::check_name;
use rhio_core::shell::quoted;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};

use crate::cli::output::{print_error, print_result};
use crate::node_key::{self, NodeKey, Source};
use crate::terminal;

/// The API token, beside the configuration.
const TOKEN_FILE: &str = "api-token.txt";

/// The part of the file that no option changes. Every key is commented out.
const EXAMPLES: &str = r#"
# The local NATS server, with JetStream.
#nats:
#  endpoint: "localhost:4222"
#  credentials: { username: "rhio", password_file: "/etc/rhio/nats-password" }

# The local object store, for buckets: an S3 URL, or file:///path for plain folders.
#s3:
#  endpoint: "http://localhost:9000"
#  credentials: { access_key: "rhio", secret_key_file: "/etc/rhio/s3-secret-key" }

# Peers. Those that are linked with `rhio invite` and `rhio join` need no entry.
#nodes:
#  - { name: "hamburg", public_key: "<the peer's `rhio id`>", endpoints: ["hamburg.example.org:9102"] }

# What peers may replicate from this node. The streams and buckets must exist.
#publish:
#  streams: [{ match: "energy" }]
#  s3_buckets: ["outbox"]

# What this node replicates from peers, into buckets that exist here. rhio creates the streams.
#subscribe:
#  streams: [{ node: "hamburg", match: "weather" }]
#  s3_buckets:
#    - { name: "files", node: "hamburg", remote_bucket: "outbox", local_bucket: "inbox" }
"#;

/// Why no configuration was written.
enum Failure {
    /// Options or variables are invalid: exit status 2.
    Invalid(Vec<String>),
    /// A file exists or cannot be written: exit status 1.
    File(String),
}

/// Writes the configuration and, unless there is one, a key. Prints the public key and the next steps. `secure` is the
/// value of `api.require_token`.
pub fn run(overrides: &Overrides, name: Option<String>, secure: Option<bool>, json: bool) -> ExitCode {
    let file = overrides.config.clone().unwrap_or_else(|| rhio_config::FILE_NAME.into());
    let (identity, token_file) = match create(&file, overrides, name.as_deref(), secure) {
        Ok(created) => created,
        Err(failure) => {
            let (errors, status) = match failure {
                Failure::Invalid(errors) => (errors, 2),
                Failure::File(error) => (vec![error], 1),
            };
            errors.iter().for_each(|error| terminal::report("error", error));
            print_error(&errors.join("\n"), json);
            return ExitCode::from(status);
        }
    };
    identity.warnings().for_each(|warning| terminal::report("warning", warning));
    let result = json!({
        "config": file.to_string_lossy(),
        "name": name,
        "private_key_path": identity.source.path(),
        "private_key_source": identity.source.kind(),
        "key_generated": identity.generated,
        "public_key": identity.public_key().to_string(),
        "token_file": token_file,
    });
    print_result(&result, &summary(&file, &identity, token_file.as_deref(), overrides.config.is_some()), json);
    ExitCode::SUCCESS
}

/// Validates everything, then writes the key, the token and the file. After a failure or a crash in between, a second
/// run keeps the secrets. Returns the key and the token's path.
fn create(
    file: &Path,
    overrides: &Overrides,
    name: Option<&str>,
    secure: Option<bool>,
) -> Result<(NodeKey, Option<PathBuf>), Failure> {
    let invalid = |error: String| Failure::Invalid(vec![error]);
    if let Some(Err(why)) = name.map(check_name) {
        return Err(invalid(format!("--name: the name {why}")));
    }
    let has_token = secure != Some(false);
    if overrides.token_file.is_some() && !has_token {
        return Err(invalid("--secure=false writes no token; remove it or --token-file".into()));
    }
    let token_path = overrides.token_file.clone().unwrap_or_else(|| file.with_file_name(TOKEN_FILE));
    // The loader would read the token, which may not exist yet.
    let overrides = &Overrides { token_file: None, ..overrides.clone() };
    if file.symlink_metadata().is_ok() {
        return Err(exists(file));
    }
    let environment = rhio_config::environment();
    let key_file = rhio_config::default_key_file(file.parent().unwrap_or(Path::new("")), &environment);
    let beside = text(name, &file.with_file_name(key_file), "", overrides);
    let loaded = rhio_config::load_text(&beside, Some(file.to_owned()), overrides, &environment, Path::new(""))
        .map_err(|error| Failure::Invalid(error.problems().iter().map(ToString::to_string).collect()))?;
    // rhio would generate a second identity if a relative path were resolved from another working directory.
    let key = absolute(&loaded.config.private_key_path)?;
    if key == absolute(file)? {
        return Err(invalid("the private key and the configuration need different paths".into()));
    }
    let token_file = has_token.then(|| absolute(&token_path)).transpose()?;
    if token_file.as_ref().is_some_and(|path| *path == key || absolute(file).is_ok_and(|file| file == *path)) {
        let name = token_path.file_name().unwrap_or_default().display();
        return Err(invalid(format!("the API token goes into {name}; the key and the configuration need other paths")));
    }
    let config = Config { private_key_path: key.clone(), ..loaded.config };
    let identity = node_key::load_or_generate(&config).map_err(|error| Failure::File(error.to_string()))?;
    if let Some(path) = &token_file {
        ensure_token(path).map_err(|error| Failure::File(format!("cannot write {}: {error}", path.display())))?;
    }
    write_new(file, &text(name, &key, &api_section(token_file.as_deref(), secure), overrides), 0o666).map_err(
        |error| match error.kind() {
            io::ErrorKind::AlreadyExists if file.exists() => exists(file),
            _ => Failure::File(format!("cannot write {}: {error}", file.display())),
        },
    )?;
    Ok((identity, token_file))
}

/// Writes a random token, unless the file holds one.
fn ensure_token(path: &Path) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        return Ok(());
    }
    let mut token = [0_u8; 32];
    SystemRandom::new().fill(&mut token).map_err(|_| io::Error::other("the system provides no random numbers"))?;
    write_new(path, &format!("{}\n", hex::encode(token)), 0o600)
}

fn exists(file: &Path) -> Failure {
    let file = file.display();
    Failure::File(format!(
        "refusing to overwrite {file}: the file already exists; edit it, or choose another path with --config"
    ))
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let failed = |why: String| Failure::File(format!("cannot use the path {}: {why}", path.display()));
    let absolute = std::path::absolute(path).map_err(|error| failed(error.to_string()))?;
    if absolute.to_str().is_some() { Ok(absolute) } else { Err(failed("it is not valid UTF-8".into())) }
}

fn write_new(file: &Path, text: &str, mode: u32) -> io::Result<()> {
    fs::create_dir_all(file.parent().unwrap_or(Path::new("")))?;
    let mut out = OpenOptions::new().write(true).create_new(true).mode(mode).open(file)?;
    out.write_all(text.as_bytes()).and_then(|()| out.sync_all()).inspect_err(|_| {
        // A partial file would make the next run refuse.
        let _ = fs::remove_file(file);
    })
}

/// The file's content. A JSON value is valid YAML.
fn text(name: Option<&str>, key: &Path, api: &str, overrides: &Overrides) -> String {
    let setting = |comment: &str, key: &str, value: Value, example: Value| match value {
        Value::Null => format!("\n# {comment}\n#{key}: {example}\n"),
        value => format!("\n# {comment}\n{key}: {value}\n"),
    };
    let Overrides {
        config: _,
        private_key_path: _,
        bind_port,
        http_bind_port,
        blobs_dir,
        log_level,
        token_file: _,
        service_dir: _,
    } = overrides;
    let key = key.to_string_lossy();
    let blobs_dir = blobs_dir.as_deref().map(Path::to_string_lossy);
    [
        "# rhio's configuration. config.example.yaml shows every key; `rhio check` tests this file.\n".to_owned(),
        setting("This node's name in its own status and dashboard.", "name", json!(name), json!("berlin")),
        setting("The node's identity. Back it up and keep it secret.", "private_key_path", json!(key), json!("")),
        setting("UDP port for peers.", "bind_port", json!(bind_port), json!(DEFAULT_BIND_PORT)),
        setting(
            "Port of the dashboard, status and metrics.",
            "http_bind_port",
            json!(http_bind_port),
            json!(Config::default().http_bind_port),
        ),
        setting("Cache for the hash trees of large objects.", "blobs_dir", json!(blobs_dir), json!(DEFAULT_BLOBS_DIR)),
        setting("ERROR, WARN, INFO, DEBUG or TRACE.", "log_level", json!(log_level), json!("INFO")),
        api.to_owned(),
        EXAMPLES.to_owned(),
    ]
    .concat()
}

fn api_section(token_file: Option<&Path>, secure: Option<bool>) -> String {
    let Some(token_file) = token_file else {
        return "\n# For a lab: anyone may read the status over HTTP, and any NATS user may run commands.\n\
                api:\n  require_token: false\n"
            .to_owned();
    };
    let comment = if secure == Some(true) { "" } else { "#" };
    format!(
        "\n# The API needs this token, except for probes and metrics. Add a certificate for HTTPS.\n\
         api:\n  \
         token_file: {}\n  \
         {comment}require_token: true   # for imports and collections over NATS too\n  \
         #tls: {{ cert: \"/etc/rhio/tls.crt\", key: \"/etc/rhio/tls.key\" }}\n",
        json!(token_file.to_string_lossy())
    )
}

fn summary(file: &Path, identity: &NodeKey, token_file: Option<&Path>, needs_option: bool) -> String {
    let shown = |path: &Path| terminal::line(&path.to_string_lossy());
    let rhio = if needs_option { format!("rhio -c {}", quoted(file.display())) } else { "rhio".to_owned() };
    let file = shown(file);
    let public_key = identity.public_key();
    let key = match &identity.source {
        Source::File(path) if identity.generated => format!("Generated the private key {}; back it up", shown(path)),
        Source::File(path) => format!("Kept the existing private key {}; back it up", shown(path)),
        variable @ Source::Variable => format!("Kept the private key in {variable}; set it whenever rhio runs"),
    };
    let token = token_file.map(|path| format!("API token: in {}; the API and the dashboard require it\n", shown(path)));
    let token = token.unwrap_or_default();
    format!(
        "Wrote {file}\n\
         {key}\n\
         Public key: {public_key}\n{token}\n\
         Next steps:\n  \
         1. Edit {file}: set the NATS endpoint, and what to publish and subscribe to.\n  \
         2. Test it with `{rhio} check`, then start the node with `{rhio}`.\n  \
         3. Link a peer: run `{rhio} invite --name PEER` here and `rhio join TOKEN --name NAME` there."
    )
}
