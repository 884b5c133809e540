//! Where pending runners go, as a pure function of replicated state.
//!
//! ```text
//! View::of(State) ──> queue: who is next ──> filter: which hosts will do ──> candidates: which is best ──> Plan
//!                                                └──────────── the same predicates ─────────────────────> Explanation
//! ```
//!
//! The plan is a proposal: apply checks every predicate again against the newest state. Deliberately absent: clocks, randomness, I/O and
//! hash maps; the same view and time give the same plan.

mod advice;
mod batch;
mod candidates;
mod explain;
mod filter;
mod host_rank;
mod plan;
mod planner;
pub mod preempt;
mod preview;
mod queue;
mod quota;
mod reservation;
mod score;
mod view;

pub use explain::{Explanation, HostVerdict, awaited, explain};
pub use filter::{Reason, describe};
pub use plan::{ENTRIES_MAX, Plan, Unplaced, plan, plan_entries, plan_speculatively};
pub use preview::Preview;
pub use score::Policy;
pub use view::View;
