//! Decodes a request from its named fields, which a transport collects. No IO.

use rhio_api::limits::MAX_ENTITY_ID_LEN;
use rhio_api::operations::CollectionOp;
use rhio_collections::Error;
use rhio_collections::query::{DeltaQuery, ListQuery, ReadOptions};
use rhio_core::json::check_integers;
use rhio_crdt::{MAX_DEPTH, MAX_ENTITY_BYTES, Op, Properties, Write, WriteError, check_id};
use serde_json::Value;

/// Longest body in compact JSON. The allowance for the id and the other fields lets the largest entity be written back.
pub const MAX_COMPACT_LEN: usize = MAX_ENTITY_BYTES + 2048;
/// Longest body. An escape such as `\u003c` takes six bytes for one.
pub const MAX_REQUEST_LEN: usize = 6 * MAX_COMPACT_LEN;
const MAX_BATCH_LEN: usize = 8 << 20;
/// How many characters of a name an error quotes.
const MAX_QUOTED: usize = 64;

// rhio-api states the limit without depending on rhio-crdt.
const _: () = assert!(MAX_ENTITY_ID_LEN == rhio_crdt::MAX_ID_BYTES);

pub type Fields = serde_json::Map<String, Value>;

pub enum Request {
    /// A write that names its entity.
    Write(Write),
    /// A create whose id is to be generated.
    CreateUnnamed(Write),
    Erase(Write),
    /// An entity's last erasure, by id.
    Erasure(String),
    Get(String, ReadOptions),
    Ids(ListQuery, ReadOptions),
    List(ListQuery, ReadOptions),
    Deltas(DeltaQuery),
    Count(DeltaQuery),
}

pub fn max_len(operation: CollectionOp) -> usize {
    if operation == CollectionOp::Batch { MAX_BATCH_LEN } else { MAX_REQUEST_LEN }
}

pub fn check_len(operation: CollectionOp, len: usize) -> Result<(), Error> {
    if len <= max_len(operation) {
        return Ok(());
    }
    if operation == CollectionOp::Batch {
        return Err(WriteError::TooLarge { what: "batch", max: MAX_BATCH_LEN }.into());
    }
    let limits = format!("{MAX_ENTITY_BYTES} bytes of compact JSON, or {MAX_REQUEST_LEN} with escapes and spaces");
    Err(Error::new(413, format!("the request exceeds the limit of {limits}")))
}

/// Parses a body. An empty one has no fields. A write must not have an integer that would be rounded.
pub fn decode_fields(operation: CollectionOp, body: &[u8]) -> Result<Fields, Error> {
    if body.trim_ascii().is_empty() {
        return Ok(Fields::new());
    }
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => {
            if operation.is_write() {
                check_integers(body)
                    .map_err(|error| Error { path: Some(error.path.clone()), ..Error::new(422, error.to_string()) })?;
            }
            Ok(fields)
        }
        Ok(_) => Err(Error::bad_request(r#"the request must be a JSON object, such as {"properties": {…}}"#)),
        Err(error) if error.to_string().starts_with("recursion limit") => {
            Err(Error::new(422, format!("the request exceeds the limit of {MAX_DEPTH} levels of nesting")))
        }
        Err(error) => Err(Error::bad_request(format!("the request is not valid JSON: {error}"))),
    }
}

/// A 400 that points at a field.
pub fn invalid_field(name: &str, message: impl Into<String>) -> Error {
    let name: String = name.chars().take(MAX_QUOTED).collect();
    Error { path: Some(format!("/{}", name.replace('~', "~0").replace('/', "~1"))), ..Error::bad_request(message) }
}

impl Request {
    /// Checks the fields' names and types. A null field counts as absent.
    pub fn decode(operation: CollectionOp, fields: Fields) -> Result<Self, Error> {
        let spec = operation.spec();
        check_names("field", &fields, &[spec.content, operation.conditions(), spec.parameters])?;
        let mut fields = Reader(fields);
        Ok(match operation {
            CollectionOp::Create => Self::decode_write(Op::Create, fields)?,
            CollectionOp::Put => Self::decode_write(Op::Put, fields)?,
            CollectionOp::Patch => Self::decode_write(Op::Patch, fields)?,
            CollectionOp::Delete if fields.flag("erase")? => Self::decode_write(Op::Erase, fields)?,
            CollectionOp::Delete => Self::decode_write(Op::Delete, fields)?,
            CollectionOp::Erasure => Self::Erasure(required_id(fields.text("id")?)?),
            CollectionOp::Batch => return Err(Error::bad_request("a batch is JSON Lines, not fields")),
            CollectionOp::Get => Self::Get(required_id(fields.text("id")?)?, fields.read_options()?),
            CollectionOp::Ids => Self::Ids(fields.list_query()?, fields.read_options()?),
            CollectionOp::List => Self::List(fields.list_query()?, fields.read_options()?),
            CollectionOp::Deltas => Self::Deltas(fields.delta_query()?),
            CollectionOp::Count => Self::Count(fields.delta_query()?),
        })
    }

    fn decode_write(op: Op, mut fields: Reader) -> Result<Self, Error> {
        let id = fields.text("id")?;
        let write = fields.write(op)?;
        Ok(match id {
            None if op == Op::Create => Self::CreateUnnamed(write),
            id if op == Op::Erase => Self::Erase(Write { id: required_id(id)?, ..write }),
            id => Self::Write(Write { id: required_id(id)?, ..write }),
        })
    }

    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write(_) | Self::CreateUnnamed(_) | Self::Erase(_))
    }

    /// Whether it may read many messages.
    pub fn is_scan(&self) -> bool {
        match self {
            Self::Write(_) | Self::CreateUnnamed(_) | Self::Erase(_) | Self::Erasure(_) => false,
            Self::Get(_, options) => options.expand || options.author.is_some() || options.at.is_some(),
            Self::Ids(..) | Self::List(..) | Self::Deltas(_) | Self::Count(_) => true,
        }
    }
}

/// Decodes the parameter `keep_newest` of a batch.
pub fn decode_keep_newest(parameters: Fields) -> Result<bool, Error> {
    Reader(parameters).flag("keep_newest")
}

/// Decodes one line of a batch.
pub(super) fn decode_line(line: &[u8]) -> Result<Write, Error> {
    check_len(CollectionOp::Put, line.len())?;
    // The parser's line number would contradict the batch's.
    let fields = decode_fields(CollectionOp::Put, line)
        .map_err(|error| Error { message: error.message.replace(" at line 1 column ", " at column "), ..error })?;
    check_names("field", &fields, &[&["id", "properties", "version"]])?;
    let mut fields = Reader(fields);
    Ok(Write { id: required_id(fields.text("id")?)?, ..fields.write(Op::Put)? })
}

/// Refuses names that are in none of the lists. `kind` is what the transport calls them.
pub fn check_names(kind: &str, fields: &Fields, known: &[&[&str]]) -> Result<(), Error> {
    let Some(name) = fields.keys().find(|name| !known.iter().any(|names| names.contains(&name.as_str()))) else {
        return Ok(());
    };
    let quoted = name.chars().take(MAX_QUOTED).collect::<String>();
    let known = known.concat().join(", ");
    let expected = if known.is_empty() { "this request takes none".to_owned() } else { format!("expected {known}") };
    Err(invalid_field(name, format!("unknown {kind} '{quoted}'; {expected}")))
}

fn required_id(id: Option<String>) -> Result<String, Error> {
    let id = id.ok_or_else(|| invalid_field("id", "'id' is required"))?;
    check_id(&id).map_err(WriteError::from)?;
    Ok(id)
}

/// Takes typed values out of the fields. Flags and numbers may be strings, as in a query.
struct Reader(Fields);

impl Reader {
    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(Value) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let value = self.0.remove(name).filter(|value| !value.is_null());
        let invalid = || invalid_field(name, format!("'{name}' must be {expected}"));
        value.map(|value| convert(value).ok_or_else(invalid)).transpose()
    }

    fn text(&mut self, name: &str) -> Result<Option<String>, Error> {
        self.take(name, "a string", |value| if let Value::String(text) = value { Some(text) } else { None })
    }

    fn object(&mut self, name: &str) -> Result<Option<Properties>, Error> {
        self.take(name, "an object", |value| if let Value::Object(object) = value { Some(object) } else { None })
    }

    fn flag(&mut self, name: &str) -> Result<bool, Error> {
        let flag = self.take(name, "true or false", |value| match value.as_str() {
            Some("" | "true" | "1") => Some(true),
            Some("false" | "0") => Some(false),
            _ => value.as_bool(),
        })?;
        Ok(flag.unwrap_or(false))
    }

    fn limit(&mut self) -> Result<Option<usize>, Error> {
        self.take("limit", "a positive integer", |value| match value {
            Value::String(text) => text.parse().ok(),
            value => value.as_u64()?.try_into().ok(),
        })
    }

    fn write(&mut self, op: Op) -> Result<Write, Error> {
        let merge = self.flag("merge")?;
        if merge && self.0.get("properties").is_some_and(Value::is_null) {
            let reason = "'properties' must be an object; a PUT of {} removes all properties";
            return Err(invalid_field("properties", reason));
        }
        let properties = self.object("properties")?;
        if op == Op::Put && properties.is_none() {
            return Err(invalid_field("properties", "'properties' is required, since it replaces all properties"));
        }
        let if_none_match = self.take("if_none_match", "*", |value| (value == "*").then_some(()))?;
        Ok(Write {
            id: String::new(),
            op,
            properties: properties.unwrap_or_default(),
            add: self.object("add")?.unwrap_or_default(),
            remove: self.object("remove")?.unwrap_or_default(),
            merge,
            keep_newest: false,
            if_match: self.text("if_match")?,
            if_none_match: if_none_match.is_some(),
            idempotency_key: self.text("idempotency_key")?,
        })
    }

    fn read_options(&mut self) -> Result<ReadOptions, Error> {
        let lossless = self.take("view", "'resolved' or 'lossless'", |value| match value.as_str()? {
            "resolved" => Some(false),
            "lossless" => Some(true),
            _ => None,
        })?;
        Ok(ReadOptions {
            lossless: lossless.unwrap_or(false),
            author: self.text("author")?,
            at: self.text("at")?,
            expand: self.flag("expand")?,
            check_import: self.flag("check_import")?,
        })
    }

    fn list_query(&mut self) -> Result<ListQuery, Error> {
        Ok(ListQuery { prefix: self.text("prefix")?, cursor: self.text("cursor")?, limit: self.limit()? })
    }

    fn delta_query(&mut self) -> Result<DeltaQuery, Error> {
        Ok(DeltaQuery {
            entity: self.text("entity")?,
            author: self.text("author")?,
            at: self.text("at")?,
            cursor: self.text("cursor")?,
            limit: self.limit()?,
        })
    }
}
