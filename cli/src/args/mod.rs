//! Arguments that several commands share. The grammar of each command is in its file in `cmd`.

mod globals;
pub(crate) mod isolation;
mod local;
mod state;
pub(crate) mod value;

pub(crate) use globals::{Format, Globals, Output};
pub(crate) use local::{DownArgs, PortArgs, SuperviseArgs, UpArgs};
pub(crate) use state::State;
