//! What the command lines of `rhio` and `rhio-client` share, so that neither quotes a misplaced secret.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use rhio_key::redact;

/// Parses a path, which may begin with `~/` and must not look like a key.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(rhio_key::home::expand)
}

/// Removes secrets and control characters from the argument that an error quotes.
pub fn redact_error(mut error: clap::Error) -> clap::Error {
    // In other errors, `InvalidArg` is the name of one of our own options.
    let typed = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    if let Some(ContextValue::String(text)) = error.get(typed)
        && redact::argument(text) != *text
    {
        error.insert(typed, ContextValue::String(redact::argument(text)));
        // Tips repeat the argument.
        error.remove(ContextKind::Suggested);
    }
    error
}
