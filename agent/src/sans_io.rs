//! Re-exports logic of the host agent that needs no I/O and no clock. The simulator in `chaos/sim` runs this code in virtual
//! time, and the real host agent runs the same code. The simulator also uses [`crate::supervisor`], which is public already.

// Reconnecting to the cluster's nodes, and deciding when to switch to a restored copy of the cluster (a later incarnation).
pub use crate::link::REDIAL_INTERVAL_MAX;
pub use crate::link::followed::{may_switch_incarnation, proves_quorum};
// Before the host agent starts a command, it records on disk its *intent* to do so. `MissingIntents` tracks the intents that
// could not be recorded yet.
pub use crate::data_dir::missing_intents::MissingIntents;
pub use crate::runner::DeadShim;
// `event_loop` is the host agent's I/O layer, but these items from it do no I/O.
pub use crate::event_loop::connection_numbers::highest_used_connection;
// A command's *deadline* is the time by which it must be dead, unless the host hears from the cluster first.
pub use crate::event_loop::deadlines::{Deadlines, QueuedDeadline};
pub use crate::shim::countdown::{Countdown, DeadlineChange, DueStep};
pub use crate::shim::ended::ProcessExit;
pub use crate::shim::state::{Outcome, RunnerReport as ShimState};
pub use crate::shim::stop_sequence::{StopAction, StopSequence};
// The readers of what a sandbox or a repository supplies, for the fuzzer.
pub use crate::egress::git::push::{Malformed, Push};
pub use crate::egress::rules::{Decision, Rules, Target};
pub use crate::isolation::devcontainer::{Build, DevContainer, parse as parse_devcontainer};
pub use crate::isolation::wire::{Exit, Ready, receive as receive_from_sandbox};
