//! Lists the values of a configuration with their sources, for `rhio config`. A key's [`Role`] decides what is redacted.

use std::path::Path;

use rhio_key::redact::{self, REDACTED};
use serde::Serialize;
use serde_json::{Value as Json, json};

use crate::error::ConfigError;
use crate::given::{Environment, Overrides, PRIVATE_KEY};
use crate::key_info::{KeyInfo, Role};
use crate::original::KeyVariable;
use crate::reader::{Item, Notes};
use crate::sections::root::Config;
use crate::source::{self, Loaded};
use crate::tree::{Key, Node, Origin, Value};
use crate::{sections, units};

/// Other text before `://` may be part of a password.
const SCHEMES: [&str; 7] = ["http://", "https://", "nats://", "tcp://", "tls://", "ws://", "wss://"];

/// One value of a configuration. It holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// The full path, such as `nodes[0].name`.
    pub key: String,
    /// Null for a default that only `description` can express.
    pub value: Json,
    /// What kind of place sets it.
    pub source: SettingSource,
    /// The file and line, the variable or the option.
    pub origin: Option<String>,
    /// What applies if the value is null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// Where a value comes from. A later one overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingSource {
    /// Nothing sets the key.
    Default,
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
    /// A command-line option.
    Flag,
}

/// Like [`crate::load`], and also lists the values that are set and the defaults that apply.
pub fn effective(overrides: &Overrides, environment: &Environment) -> Result<(Loaded, Vec<Setting>), ConfigError> {
    let folder = Path::new("");
    let file = source::find(overrides, environment, folder);
    let (text, digest) = source::read_optional(file.as_deref())?;
    let mut root = source::parse(file.as_ref(), &text)?;
    let notes = Notes { asked: Some(Default::default()), ..source::notes(file, overrides, environment, folder) };
    let config = source::decode(&notes, &mut root, overrides, environment);
    let mut walk = Walk { notes: &notes, config: &config, environment, settings: Vec::new() };
    if matches!(config.key_variable, KeyVariable::Applies(_)) {
        walk.push("private_key", json!(REDACTED), Some(&Origin::Env(PRIVATE_KEY.to_owned())));
    }
    walk.section("", Some(""), if let Value::Map(entries) = &root.value { entries } else { &[] });
    let settings = walk.settings;
    Ok((Loaded { digest, ..source::finish(config, notes, &text, environment)? }, settings))
}

struct Walk<'a> {
    notes: &'a Notes,
    config: &'a Config,
    environment: &'a Environment,
    settings: Vec<Setting>,
}

impl Walk<'_> {
    /// Lists the keys that are declared below `declared`, then those whose names the user chooses.
    fn section(&mut self, path: &str, declared: Option<&str>, entries: &[(Key, Node)]) {
        let below = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let children: Vec<_> = sections::keys().filter(|info| Some(info.parent()) == declared).collect();
        // Legacy keys that are not scalars have no effect.
        for info in children.iter().filter(|info| !info.is_legacy || info.syntax.is_scalar()) {
            match entries.iter().find(|(key, node)| key.name == info.name() && !matches!(node.value, Value::Null)) {
                Some((_, node)) => self.value(&below(info.name()), Some(info), node),
                // The default does not apply if the secret's file is set.
                None if entries.iter().any(|(key, _)| key.name.strip_suffix("_file") == Some(info.name())) => {}
                None => self.absent(&below(info.name()), info),
            }
        }
        for (key, node) in entries.iter().filter(|(key, _)| children.iter().all(|info| info.name() != key.name)) {
            self.value(&below(&key.name), None, node);
        }
    }

    fn value(&mut self, path: &str, info: Option<&KeyInfo>, node: &Node) {
        let origin = Some(&node.origin);
        let listed = self.settings.len();
        match &node.value {
            _ if info.is_some_and(|info| info.role() == Role::Secret) => self.push(path, json!(REDACTED), origin),
            Value::Null => self.push(path, Json::Null, origin),
            Value::Text { text, .. } => self.push(path, self.scalar(text, info, node), origin),
            Value::List(items) if items.is_empty() => self.push(path, json!([]), origin),
            Value::List(items) => {
                items.iter().enumerate().for_each(|(index, item)| self.value(&format!("{path}[{index}]"), info, item));
            }
            Value::Map(entries) => {
                self.section(path, info.map(|info| info.path), entries);
                if entries.is_empty() || self.settings.len() == listed {
                    self.push(path, json!({}), origin);
                }
            }
        }
    }

    fn scalar(&self, text: &str, info: Option<&KeyInfo>, node: &Node) -> Json {
        let Some(info) = info else { return undeclared(text, node) };
        match info.role() {
            Role::Secret => json!(REDACTED),
            Role::Url if info.path == "nats.endpoint" => json!(redact_servers(text)),
            Role::Url | Role::SecretUrl => json!(redact_url(text)),
            Role::File | Role::CaFile | Role::Folder => {
                // Other notes, so that no warning is repeated.
                let Notes { home, service_dir, .. } = self.notes;
                let notes = Notes { home: home.clone(), service_dir: service_dir.clone(), ..Notes::default() };
                let path = Item::detached(&notes, node).path("").unwrap_or_default();
                json!(redact::urls(&path.to_string_lossy()))
            }
            Role::Setting => typed(text, info),
        }
    }

    /// Lists a default if the decoder read the key, which it does not in the section of a disabled feature.
    fn absent(&mut self, path: &str, info: &KeyInfo) {
        if !self.notes.asked.as_ref().is_some_and(|asked| asked.borrow().contains(path)) {
            return;
        }
        if let Some(value) = self.computed_default(path).or_else(|| Some(typed(info.default?, info))) {
            let variable = source::aws_region(self.environment).filter(|_| path == "s3.region");
            self.push(path, value, variable.map(|(name, _)| Origin::Env(name.to_owned())).as_ref());
        } else if let Some(markdown) = info.default_doc.filter(|_| !info.path.contains("[]")) {
            let key = path.to_owned();
            let description = Some(plain_text(markdown));
            self.settings.push(Setting {
                key,
                value: Json::Null,
                source: SettingSource::Default,
                origin: None,
                description,
            });
        } else if !info.syntax.is_scalar() {
            self.section(path, Some(info.path), &[]);
        }
    }

    /// The defaults that depend on other keys, on variables or on files.
    fn computed_default(&self, path: &str) -> Option<Json> {
        let Config { private_key_path, blobs_dir, index_max_size, s3, .. } = self.config;
        Some(match path {
            "private_key_path" => json!(private_key_path.to_string_lossy()),
            "blobs_dir" => json!(blobs_dir.to_string_lossy()),
            "index_max_size" => json!((*index_max_size)?),
            "s3.region" => json!(s3.as_ref()?.region),
            "s3.encryption" => json!(s3.as_ref()?.encryption.as_ref()?),
            "s3.poll_interval" => json!(format!("{:?}", s3.as_ref()?.poll_interval?)),
            _ => return None,
        })
    }

    fn push(&mut self, key: &str, value: Json, origin: Option<&Origin>) {
        let (source, origin) = match origin {
            None => (SettingSource::Default, None),
            Some(Origin::File(line)) => {
                (SettingSource::File, self.notes.file.as_ref().map(|file| format!("{}:{line}", file.display())))
            }
            Some(Origin::Env(name)) => (SettingSource::Environment, Some(name.clone())),
            Some(Origin::Flag(name)) => (SettingSource::Flag, Some((*name).to_owned())),
        };
        self.settings.push(Setting { key: key.to_owned(), value, source, origin, description: None });
    }
}

/// A boolean or a number if the key's schema allows one, else the text as written.
fn typed(text: &str, info: &KeyInfo) -> Json {
    let schema = info.syntax.schema(json!({}));
    let allows = |name: &str| match schema.get("type") {
        Some(Json::Array(types)) => types.iter().any(|kind| kind == name),
        kind => kind.is_some_and(|kind| kind == name),
    };
    let boolean = units::boolean(text.trim()).ok().filter(|_| allows("boolean")).map(Json::from);
    let integer = units::integer(text.trim(), 0, u64::MAX).ok().filter(|_| allows("integer")).map(Json::from);
    let number = text.trim().parse::<f64>().ok().filter(|_| allows("number")).map(Json::from);
    boolean.or(integer).or(number).unwrap_or_else(|| json!(redact::urls(text)))
}

/// The value of a key without a declaration of its own. Unquoted booleans and numbers keep their type.
fn undeclared(text: &str, node: &Node) -> Json {
    match (&node.value, serde_json::from_str(text)) {
        (Value::Text { plain: true, .. }, Ok(value @ (Json::Bool(_) | Json::Number(_)))) => value,
        _ => json!(redact::urls(text)),
    }
}

/// Markdown without code marks and link targets.
fn plain_text(markdown: &str) -> String {
    let mut parts = markdown.split("](");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(')')?.1));
    first.into_iter().chain(rest).collect::<String>().replace(['`', '['], "")
}

/// A comma may be part of a password, so only one before a scheme or after `@host:port` starts the next address.
fn redact_servers(text: &str) -> String {
    let parts: Vec<_> = text.split(',').collect();
    let is_complete = |part: &str| {
        part.rsplit_once(':').is_some_and(|(rest, port)| rest.contains('@') && port.parse::<u16>().is_ok())
    };
    let servers = parts.chunk_by(|last, next| !is_complete(last) && split_scheme(next.trim()).0.is_empty());
    servers.map(|parts| redact_url(&parts.join(","))).collect::<Vec<_>>().join(",")
}

/// Unlike [`redact::urls`], it knows that the whole text is one address. So it also covers one without a scheme, and a
/// password with spaces or quotes.
fn redact_url(text: &str) -> String {
    if text.starts_with("file:///") {
        return text.to_owned();
    }
    let (scheme, rest) = split_scheme(text.trim());
    let (place, query) = match rest.split_once(['?', '#']) {
        // The delimiter may be in a password, or the '@' in a query.
        Some((_, query)) if query.contains('@') => return format!("{scheme}{REDACTED}"),
        Some((place, _)) => (place, format!("?{REDACTED}")),
        None => (rest, String::new()),
    };
    match place.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}{REDACTED}@{host}{query}"),
        None => format!("{scheme}{place}{query}"),
    }
}

fn split_scheme(text: &str) -> (&str, &str) {
    let split =
        |scheme: &str| text.split_at_checked(scheme.len()).filter(|(head, _)| head.eq_ignore_ascii_case(scheme));
    SCHEMES.into_iter().find_map(split).unwrap_or(("", text))
}
