//! Which peer serves a subscriber.
