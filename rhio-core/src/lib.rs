//! The part of rhio that decides: formats, rules and state machines, without IO, clock or randomness.
#![forbid(unsafe_code)]

pub mod address_book;
pub mod apply;
pub mod budget;
pub mod catalog;
pub mod charter;
pub mod claims;
pub mod codec;
pub mod fan_out;
pub mod fork;
pub mod headers;
pub mod id;
pub mod invitation;
#[doc(hidden)]
pub mod json;
pub mod log;
pub mod manifest;
pub mod nearby;
pub mod object;
pub mod omission;
pub mod policy;
pub mod providers;
pub mod record;
pub mod relaying;
pub mod seal;
pub mod secret;
pub mod select;
pub mod signed;
pub mod spread;
pub mod statement;
pub mod subject;
pub mod subject_map;
pub mod text;
pub mod whereabouts;
pub mod wire;

/// The first release's path of [`log::commit`].
#[deprecated(note = "use `rhio_core::log::commit`")]
pub mod commit {
    use crate::log::commit;

    /// See [`commit::VERSION`].
    pub const VERSION: u8 = commit::VERSION;
    /// See [`commit::MAX_OPERATIONS`].
    pub const MAX_OPERATIONS: usize = commit::MAX_OPERATIONS;
    /// See [`commit::TARGET_LEN`].
    pub const TARGET_LEN: usize = commit::TARGET_LEN;
    /// See [`commit::Commit`].
    pub type Commit = commit::Commit;
}

/// The first release's path of [`log::operation`] and [`log::descriptor`].
#[deprecated(note = "use `rhio_core::log::operation` and `rhio_core::log::descriptor`")]
pub mod operation {
    use crate::log::{descriptor, operation};

    /// See [`operation::VERSION`].
    pub const VERSION: u8 = operation::VERSION;
    /// See [`operation::MAX_HEADER_LEN`].
    pub const MAX_HEADER_LEN: usize = operation::MAX_HEADER_LEN;
    /// See [`operation::MAX_OPERATION_LEN`].
    pub const MAX_OPERATION_LEN: usize = operation::MAX_OPERATION_LEN;
    /// See [`descriptor::MAX_STREAM_NAME_LEN`].
    pub const MAX_STREAM_NAME_LEN: usize = descriptor::MAX_STREAM_NAME_LEN;
    /// See [`operation::Head`].
    pub type Head = operation::Head;
    /// See [`descriptor::LogDescriptor`].
    pub type LogDescriptor = descriptor::LogDescriptor;
    /// See [`operation::Operation`].
    pub type Operation = operation::Operation;
    /// See [`operation::OperationError`].
    pub type OperationError = operation::OperationError;
}

/// The first release's path of [`log::session`] and [`select`].
#[deprecated(note = "use `rhio_core::log::session` and `rhio_core::select`")]
pub mod provide {
    use crate::log::session;

    /// See [`session::Mismatch`].
    pub type Refusal = session::Mismatch;
    /// See [`crate::select::Selected`].
    pub type Selected = crate::select::Selected;
    /// See [`session::Session`].
    pub type Session = session::Session;
    /// See [`session::Step`].
    pub type Step = session::Step;
}
