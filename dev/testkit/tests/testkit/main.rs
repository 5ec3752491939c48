//! The tools that other tests rely on.

mod checker;
mod chromium;
mod nats;
mod rhio;
mod streams;
mod weed;
