//! The way from an issue to a merged pull request (rules G1 to G7 in docs/internals/protocol.md).
//!
//! The decisions are methods of [`Contribution`], which take observations and return effects. The [`loops`] make the observations and carry the
//! effects out, through the traits `Forge` and [`loops::Cluster`]. Nothing here has a clock, a socket or a runtime, so the simulator
//! runs all of it.

mod advance;
mod arrival;
mod ci;
mod contribution;
mod corrections;
pub mod default_branch;
mod events;
mod facts;
#[cfg(test)]
#[path = "../../../model/tests/lab/mod.rs"]
mod lab;
pub mod loops;
mod marker;
pub mod materials;
mod measures;
pub mod merge_checks;
mod messages;
mod migration;
mod outbox;
mod plan;
mod published_work;
mod readiness;
pub mod referred;
mod replies;
mod resting;
mod results;
mod revision;
mod stack;
mod state;
mod statuses;
#[cfg(test)]
mod tests;
mod upkeep;
pub mod warnings;

pub use arrival::{Arrival, Parent};
pub use contribution::{Contribution, Notes};
pub use corrections::UNREAD_MESSAGE;
pub use facts::{
    Act, Activity, Answer, Budget, Cost, Facts, Lineage, OpenQuestion, Orders, Permission, Question, Run,
    Session, Setting, Turn,
};
pub use marker::{Memo, splice, webhook_secret};
pub use plan::PlanStep;
pub use revision::Files;
pub use stack::Stack;
