//! Moves a site of mirrors: `rhio demote` and `rhio promote`. `docs/design/mirrors.md` describes the steps.
//!
//! Each command decides for all streams before it changes any, and repeating it finishes what a crash has interrupted.
//!
//! | module | job |
//! | --- | --- |
//! | `demotion` | pauses the consumers, and fences the streams |
//! | `promotion` | takes all streams through the steps of a promotion |
//! | `assessment` | finds out what a promotion does with one stream |
//! | `proof` | compares a mirror with its demoted source |
//! | `forced` | derives the settings of a forced promotion |
//! | `message_ids` | tells whether a producer's retry would be stored again |
//! | `activation` | carries out a recorded intent |
//! | `rules`, `order` | decide what can move, with which settings, and in which order |

mod activation;
mod assessment;
mod demotion;
mod forced;
mod message_ids;
mod order;
mod promotion;
mod proof;
mod rules;
mod selection;

pub use demotion::Demotion;
pub use promotion::Promotion;
pub use rules::unready;
pub use selection::{Options, Outcome, Selected};
