//! Lets replicas, the subscribers that store an author's logs, serve them to other subscribers.
//!
//! The author signs forwarding grants, which state who may read and until when ([`grant_issuer`]), and sends
//! subscribers to replicas ([`redirect`]). A replica serves a log while a grant admits the subscriber
//! ([`granted_log`]), and relays queries to the author ([`upstream`]).

pub mod grant_issuer;
pub mod granted_log;
pub mod redirect;
pub mod upstream;
