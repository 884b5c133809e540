//! Re-exports the parts of the agent's logic, besides [`crate::supervisor`], that need no I/O and no clock. The simulator in
//! `chaos/sim` runs them in virtual time; the real agent calls the same code.

pub use crate::link::REDIAL_INTERVAL_MAX;
pub use crate::link::followed::{may_switch_incarnation, proves_quorum};
pub use crate::missing_intents::MissingIntents;
pub use crate::runner::DeadShim;
pub use crate::shell::connection_numbers::highest_used_connection;
pub use crate::shell::deadlines::{Deadlines, WantedDeadline};
pub use crate::shim::countdown::Countdown;
pub use crate::shim::ended::ProcessExit;
pub use crate::shim::state::{Outcome, State as ShimState};
pub use crate::shim::stop_sequence::{StopAction, StopSequence};
