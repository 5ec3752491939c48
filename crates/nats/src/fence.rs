pub use crate::lease::fence::*; // alias
