//! What nodes know about each other: addresses, access, grants and advertisements.

pub mod access;
pub mod address_book;
pub mod advertisement;
pub mod grant;
pub mod introduction;
pub mod limits;
pub mod mdns;
pub mod record;
pub mod stored_roster;
