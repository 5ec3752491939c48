pub use crate::sink::forwarded::*; // alias
