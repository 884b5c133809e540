//! The logic of an agent and its shims that needs no I/O and no clock, besides [`crate::supervisor`], for callers that run it on a clock
//! other than the machine's: the simulation in `chaos/sim`. The programs themselves call the same functions.

pub use crate::link::SILENT_MAX;
pub use crate::link::followed::{is_decision, may_be_left};
pub use crate::missing_intents::MissingIntents;
pub use crate::runner::DeadShim;
pub use crate::shell::connection_numbers::used_connection;
pub use crate::shell::deadlines::{Deadlines, WantedDeadline};
pub use crate::shim::countdown::Countdown;
pub use crate::shim::ended::Ended;
pub use crate::shim::state::{Outcome, State as ShimState};
pub use crate::shim::stop_sequence::{StopAction, StopSequence};
