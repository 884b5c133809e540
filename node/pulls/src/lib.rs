//! The way from an issue to a merged pull request (rules G1 to G7 in docs/internals/protocol.md).
//!
//! The decisions are methods of [`Pull`], which take observations and return effects. The [`lanes`] make the observations and carry the
//! effects out, through the traits `Forge` and [`lanes::Cluster`]. Nothing here has a clock, a socket or a runtime, so the simulator
//! runs all of it.

mod advance;
mod facts;
mod hearing;
pub mod lanes;
mod marker;
mod outbox;
mod pull;
mod results;
mod words;

pub use facts::{Activity, Answer, Cost, Facts, Orders, Question, Run, Session, Setting};
pub use marker::{Memo, splice, webhook_secret};
pub use pull::{Notes, Pull};
