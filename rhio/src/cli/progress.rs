//! A long command's progress, on standard error.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use crate::terminal;

/// The least time between two lines.
const INTERVAL: Duration = Duration::from_secs(2);
/// Without a terminal, a command shows no progress for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

pub struct Progress {
    shown: String,
    next_line: Instant,
}

impl Progress {
    pub fn new() -> Self {
        let quiet = if io::stderr().is_terminal() { Duration::ZERO } else { QUIET_PERIOD };
        Self { shown: String::new(), next_line: Instant::now() + quiet }
    }

    /// Prints a line, unless it is empty, unchanged or too early.
    pub fn show(&mut self, line: String) {
        if !line.is_empty() && line != self.shown && Instant::now() >= self.next_line {
            terminal::report("progress", &line);
            *self = Self { shown: line, next_line: Instant::now() + INTERVAL };
        }
    }
}
