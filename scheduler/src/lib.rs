//! Decides which host each pending runner goes to, as a pure function of the replicated state.
//!
//! ```text
//! View::of(State) ──> queue: who is next ──> filter: which hosts fit ──> candidates: which is best ──> Plan
//!                                                └──────────── the same checks ─────────────────────> Explanation
//! ```
//!
//! A plan is only a proposal: every check is repeated against the newest state when its log entry is applied. This crate uses no clocks,
//! randomness, I/O or hash maps, so the same view and time always give the same plan.

mod advice;
mod batch;
mod candidates;
mod explain;
mod filter;
mod host_rank;
mod plan;
mod planner;
pub mod pools;
pub mod preempt;
mod preview;
mod queue;
mod quota;
mod reservation;
mod score;
mod unused_previews;
mod view;

pub use explain::{Explanation, HostVerdict, describe_awaited_hosts, explain};
pub use filter::{Reason, describe};
pub use plan::{ENTRIES_MAX, Plan, Unplaced, plan, plan_entries, plan_speculatively};
pub use preview::Preview;
pub use score::Policy;
pub use unused_previews::preview_to_stop;
pub use view::View;
