//! The command-line arguments of `rhio-client`, and the connection settings that they and the environment give.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use rhio_client::commands::{Collection, Groups, POSITIVE_DURATION, duration, grouped, path, redact_error};
use rhio_client::datasets::Client;
use rhio_client::{ClientCert, Credentials, Nats, SubjectMapping, Tls};
use rhio_core::id::PublicKey;
use rhio_core::secret::Secret;

use super::objects;

const GROUPS: Groups = &[
    ("Signed messages", &["pub", "sub", "verify"]),
    ("Objects and collections", &["ls", "get", "put", "import", "collection"]),
    ("Setup", &["keygen", "id", "completions", "man"]),
];

// Lines stay within 80 columns, or clap would wrap them.
const AFTER_HELP: &str = "\
Without a command, rhio-client publishes each line of standard input, or prompts
for messages in a terminal. The payload is sent unchanged, with the signature in
the P2panda-Header header. A line `blob <hash>` announces a blob, which rhio
nodes that subscribe to the subject then fetch.

Examples:
  rhio-client --subject foo.bar                  publish interactively
  sensor | rhio-client --subject foo.bar         publish one message per line
  rhio-client sub --subject 'foo.>'              subscribe and verify
  rhio-client verify --stream energy             verify a whole stream
  rhio-client verify --stream energy --signer K  also require signer K
  rhio-client import /import/report.pdf          import a file into a bucket
  rhio-client --url node:3000 ls berlin/scans    list a bucket's objects

Authentication: use --creds or --nkey, or put a user and password or a token in
the URL (nats://user:password@host). To keep secrets out of the process list,
set RHIO_NATS__CREDENTIALS__USERNAME and __PASSWORD, __TOKEN or __NKEY instead.
RHIO_NATS__ENDPOINT sets the default for --endpoint.

ls, get, put and collection need --url. With it, the interactive client also
takes ls, get and put. The API token comes from --token-file, RHIO_API__TOKEN or
RHIO_API__TOKEN_FILE. For an https:// URL, SSL_CERT_FILE names a private CA.

A DURATION is written as 500ms, 90s, 15m or 1h30m. A number alone is seconds.

Exit status:
  0 success; 1 failure, or `verify` found a problem; 2 usage error";

/// `rhio-client`'s command line.
#[derive(Debug, Parser)]
#[command(
    name = "rhio-client",
    version,
    about = "Publish NATS messages signed with your own key, and verify them",
    after_help = AFTER_HELP,
    max_term_width = 100
)]
pub struct Cli {
    /// Options, which may stand before or after the command.
    #[command(flatten)]
    pub options: Options,
    /// What to do instead of publishing.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Options that every command takes.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// NATS subject; `sub` and `verify` accept wildcards
    #[arg(short, long, value_name = "SUBJECT", global = true)]
    pub subject: Option<String>,

    /// NATS server URLs, comma-separated: host:port, nats://, tls://, ws:// or wss:// [default: localhost:4222]
    #[arg(short, long, value_name = "ADDRESS", global = true)]
    pub endpoint: Option<String>,

    /// Private key file (64 hex digits); generated if missing
    /// [default: rhio/client-key.txt in your configuration directory]
    #[arg(short = 'k', long, visible_alias = "private-key", value_name = "PATH", global = true, value_parser = path())]
    pub private_key_path: Option<PathBuf>,

    /// Directory for the key's signing state [default: the key path plus .state]
    #[arg(long, value_name = "PATH", global = true, value_parser = path())]
    pub state: Option<PathBuf>,

    /// NATS credentials file (user JWT and seed)
    #[arg(long, value_name = "PATH", global = true, conflicts_with = "nkey", value_parser = path())]
    pub creds: Option<PathBuf>,

    /// NATS NKey seed file
    #[arg(long, value_name = "PATH", global = true, value_parser = path())]
    pub nkey: Option<PathBuf>,

    /// CA certificate, or the NATS server's own certificate, to trust; makes TLS mandatory
    #[arg(long, value_name = "PATH", global = true, value_parser = path())]
    pub tls_ca: Option<PathBuf>,

    /// TLS client certificate file
    #[arg(long, value_name = "PATH", global = true, requires = "tls_key", value_parser = path())]
    pub tls_cert: Option<PathBuf>,

    /// Private key file for --tls-cert
    #[arg(long, value_name = "PATH", global = true, requires = "tls_cert", value_parser = path())]
    pub tls_key: Option<PathBuf>,

    /// Start with the TLS handshake, for servers with handshake_first; skips autodetection
    #[arg(long, global = true)]
    pub tls_first: bool,

    /// JetStream domain
    #[arg(long, value_name = "NAME", global = true)]
    pub domain: Option<String>,

    /// Prefix for reply subjects [default: _INBOX]
    #[arg(long, value_name = "SUBJECT", global = true)]
    pub inbox_prefix: Option<String>,

    /// A rhio node's HTTP address, for `ls`, `get`, `put` and `collection`
    #[arg(long, value_name = "URL", global = true)]
    pub url: Option<String>,

    /// File with the node's API token
    #[arg(long, value_name = "PATH", global = true, value_parser = path())]
    pub token_file: Option<PathBuf>,

    /// Print one JSON object per line
    #[arg(long, global = true)]
    pub json: bool,
}

/// The option that `sub` and `verify` share.
#[derive(Clone, Debug, Args)]
pub struct Mappings {
    /// A rhio subscription's subject and local_subject, as in 's.>=hamburg.s.>', to verify the messages that it stores;
    /// repeatable
    #[arg(long, value_name = "SUBJECT=LOCAL")]
    pub map: Vec<SubjectMapping>,
}

/// What there is besides publishing lines.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Publish one message, or each line of standard input if none is given
    Pub {
        /// Message payload
        message: Option<String>,
        /// Message header as `Name: value`; repeatable
        #[arg(short = 'H', long, value_name = "HEADER", requires = "message")]
        header: Vec<String>,
    },
    /// Subscribe, and verify each message
    ///
    /// Prints it with `verified`, `unsigned` or `INVALID: <reason>` and the signer's key.
    Sub {
        #[command(flatten)]
        mappings: Mappings,
    },
    /// Check a stream's signatures and order, and find gaps, duplicates and forks
    Verify {
        /// JetStream stream name
        #[arg(long, value_name = "NAME")]
        stream: String,
        /// Require every message to be signed by this key; repeat to allow several keys
        #[arg(long, value_name = "PUBLIC KEY")]
        signer: Vec<PublicKey>,
        #[command(flatten)]
        mappings: Mappings,
    },
    /// Ask rhio to import a file into a published bucket, and print its hash
    ///
    /// If the node requires its API token, the token is sent over NATS. `put` sends it over HTTP instead.
    Import {
        /// File path on the rhio node, under one of its `import.dirs`
        path: PathBuf,
        /// Where to store it, in place of --bucket and --key; a prefix if it ends with /
        #[arg(value_name = "[self/]BUCKET/KEY", conflicts_with_all = ["bucket", "key"])]
        address: Option<String>,
        /// The published bucket [default: rhio's `import.bucket`]
        #[arg(long)]
        bucket: Option<String>,
        /// Object key [default: the file name]
        #[arg(long)]
        key: Option<String>,
        /// How long the import may take
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration(POSITIVE_DURATION))]
        timeout: Duration,
    },
    #[command(flatten)]
    Objects(objects::Command),
    /// Read and write a node's collections
    Collection {
        /// What to do.
        #[command(subcommand)]
        action: Collection,
    },
    /// Generate a private key and print its public key
    Keygen {
        /// Output file; never overwritten if it exists [default: --private-key-path]
        #[arg(value_parser = path())]
        path: Option<PathBuf>,
    },
    /// Print the public key of your private key
    Id,
    /// Print a shell completion script
    Completions {
        /// Target shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// Output directory; created if missing
        #[arg(value_parser = path())]
        dir: PathBuf,
    },
}

impl Options {
    pub fn key_path(&self) -> PathBuf {
        let given = self.private_key_path.clone();
        given.or_else(|| Some(config_home()?.join("rhio/client-key.txt"))).unwrap_or_else(|| "client-key.txt".into())
    }

    pub fn state_path(&self) -> PathBuf {
        self.state.clone().unwrap_or_else(|| {
            let mut path = self.key_path().into_os_string();
            path.push(".state");
            path.into()
        })
    }

    pub fn nats(&self) -> Result<Nats, String> {
        let given = self.endpoint.clone().or_else(|| variable("RHIO_NATS__ENDPOINT"));
        let address = given.unwrap_or_else(|| "localhost:4222".to_owned());
        let mut nats = rhio_client::nats(&address).map_err(|reason| format!("the NATS address {reason}"))?;
        nats.credentials = self.credentials()?.or(nats.credentials);
        if self.tls_ca.is_some() || self.tls_cert.is_some() {
            let pair = self.tls_cert.clone().zip(self.tls_key.clone());
            nats.tls = Some(Tls { ca: self.tls_ca.clone(), client: pair.map(|(cert, key)| ClientCert { cert, key }) });
        }
        if self.tls_first {
            nats.handshake_first();
        }
        nats.domain.clone_from(&self.domain);
        if let Some(prefix) = &self.inbox_prefix {
            nats.inbox_prefix.clone_from(prefix);
        }
        Ok(nats)
    }

    /// The client of the node's API, if its address is given.
    pub fn api(&self) -> Result<Option<Client>, String> {
        let Some(url) = &self.url else { return Ok(None) };
        Client::http(url, self.token()?.as_ref().map(Secret::expose)).map(Some).map_err(|error| error.to_string())
    }

    /// The node's API token, if it is given.
    pub fn token(&self) -> Result<Option<Secret>, String> {
        // The path is not quoted: it may be the token.
        let read =
            |path| std::fs::read_to_string(path).map_err(|error| format!("failed to read the token file: {error}"));
        let token = match (self.token_file.clone(), variable("RHIO_API__TOKEN")) {
            (None, Some(token)) => Some(token),
            (path, _) => path.or_else(|| variable("RHIO_API__TOKEN_FILE").map(PathBuf::from)).map(read).transpose()?,
        };
        Ok(token.map(|token| Secret::new(token.trim())))
    }

    fn credentials(&self) -> Result<Option<Credentials>, String> {
        if let Some(path) = &self.creds {
            return Ok(Some(Credentials::CredsFile(path.clone())));
        }
        if let Some(path) = &self.nkey {
            let seed = std::fs::read_to_string(path)
                .map_err(|error| format!("failed to read NKey file {}: {error}", path.display()))?;
            return Ok(Some(Credentials::Nkey(Secret::new(seed.trim()))));
        }
        let variable = |name: &str| variable(&format!("RHIO_NATS__CREDENTIALS__{name}"));
        if let (Some(username), Some(password)) = (variable("USERNAME"), variable("PASSWORD")) {
            return Ok(Some(Credentials::UserPassword { username, password: Secret::new(password) }));
        }
        let token = variable("TOKEN").map(|token| Credentials::Token(Secret::new(token)));
        Ok(token.or_else(|| variable("NKEY").map(|seed| Credentials::Nkey(Secret::new(seed)))))
    }
}

/// The command line, with its commands in groups.
pub fn definition() -> clap::Command {
    grouped(Cli::command(), GROUPS)
}

/// Reads the command line, or exits with an error that quotes neither a secret nor a control character.
pub fn parse() -> Cli {
    let parsed = definition().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| redact_error(error).exit())
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn config_home() -> Option<PathBuf> {
    let home = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    home("XDG_CONFIG_HOME").or_else(|| Some(home("HOME")?.join(".config")))
}
