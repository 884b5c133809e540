//! The way from an issue to a merged pull request (rules G1 to G7 in docs/internals/protocol.md).
//!
//! The decisions are methods of [`Contribution`], which take observations and return effects. The [`loops`] make the observations and carry the
//! effects out, through the traits `Forge` and [`loops::Cluster`]. Nothing here has a clock, a socket or a runtime, so the simulator
//! runs all of it.

mod advance;
mod contribution;
mod event_reader;
mod facts;
pub mod loops;
mod marker;
mod messages;
mod outbox;
mod results;

pub use contribution::{Contribution, Notes};
pub use facts::{Activity, Answer, Cost, Facts, Orders, Question, Run, Session, Setting};
pub use marker::{Memo, splice, webhook_secret};
