//! The command layer for collections. HTTP and the NATS service decode a [`Request`] and pass it to an [`Executor`].

mod executor;
mod request;

pub use executor::{ErrorBody, Executor, Output, UNKNOWN_OUTCOME};
pub use request::{
    Fields, MAX_COMPACT_LEN, MAX_REQUEST_LEN, Request, check_len, check_names, decode_fields, decode_keep_newest,
    invalid_field, max_len,
};
