//! Long runs with random faults: one with default settings, and one with standbys and the recommended settings.

mod defaults;
mod ha;
