//! Arguments that several commands share. A command's own arguments are defined in its file in the `cmd` module.

mod globals;
pub(crate) mod isolation;
mod local;
mod state;
pub(crate) mod value;

pub(crate) use globals::{Format, Globals, Output};
#[cfg(target_os = "linux")]
pub(crate) use local::PortArgs;
pub(crate) use local::{DownArgs, SuperviseArgs, UpArgs};
pub(crate) use state::State;
