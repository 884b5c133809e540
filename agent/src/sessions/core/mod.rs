//! What happens to a session on its host, as pure decisions: no files, clocks or calls. The modules beside this one carry them
//! out, and `stratavore-sim sessions` plays them against simulated disks, stores and programs.
//!
//! - [`History`] is what the journals say: turns, checkpoints, how the previous run ended, and which [`Messages`] still wait.
//! - [`ChangeLog`] is the part of that which describes the whole change: its base, its check results and its warnings.
//! - [`opening`] decides how a run begins: what the model is sent first, and what person and model are told about losses.
//! - [`Run`] takes observations, and says when to upload, checkpoint, report, fetch messages, park and close.
//! - [`check_runs`] judges the runs of one check, test by test.
//! - [`verdict`] decides what follows from the results of checks.
//! - `request` finds what people have asked for among the messages to the model.
//! - `gaps` finds the test files and the lines of a change that its checks have not executed.
//! - [`evidence`] decides which trees are tried in fresh sandboxes, and what that shows. [`opinion`] has the words of a second opinion.
//! - [`project_setup`] decides the steps of a setup task.
//! - [`own_edit`] decides how a task's edit of `.stratavore.yaml` is proved.

pub mod briefing;
mod chain;
mod change;
pub mod check_runs;
mod events;
pub mod evidence;
pub(super) mod feedback;
#[cfg(test)]
mod file_tests;
mod fresh;
pub(super) mod gaps;
mod history;
mod interruption;
mod lost_steps;
mod message_fetcher;
mod messages;
pub mod opening;
pub mod opinion;
pub mod own_edit;
pub(super) mod plan_steps;
mod progress;
pub mod project_setup;
mod repetition;
pub(super) mod request;
mod run;
#[cfg(test)]
mod sequences;
mod step_gate;
mod step_pace;
#[cfg(test)]
mod step_tests;
pub mod task_report;
#[cfg(test)]
mod tests;
pub(super) mod unchecked;
pub mod verdict;
#[cfg(test)]
mod warning_tests;

pub use change::ChangeLog;
pub use events::{Action, Event, Job, Look, Process, Settings};
pub use history::{Entry, History, JournalFacts, PreviousRun};
pub use message_fetcher::{Collected, left_waiting};
pub use messages::Messages;
pub use run::{NOT_STARTED, Run};
pub use step_gate::GateLook;
