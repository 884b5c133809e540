//! Re-exports the parts of the agent's logic, besides [`crate::supervisor`], that need no I/O and no clock. The simulator in
//! `chaos/sim` runs them in virtual time; the real agent calls the same code.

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
