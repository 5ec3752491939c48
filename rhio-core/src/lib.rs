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
pub mod text;
pub mod whereabouts;
pub mod wire;
