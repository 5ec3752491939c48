//! The async-nats connection.

pub(crate) mod server_errors;
