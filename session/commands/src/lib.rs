//! Works out which programs a shell command runs. It looks through shell scripts, package scripts, workspaces, Makefiles,
//! justfiles, Taskfiles and `tox.ini`.
//!
//! Test reports need the exact steps, and `init` needs the best guess. So a [`Plan`] follows whatever it can, and has a
//! [`Node::Unclear`] wherever it may be wrong. All input is untrusted, and nothing here does I/O.

mod amend;
mod files;
mod plan;
mod programs;
pub mod shell;
mod step;
pub mod text;

pub use amend::{Amender, Edit, without_early_stops};
pub use files::{Files, join};
pub use plan::{PackageCommand, Plan, ini_value};
pub use programs::{Kind, Runner, TaskRunner};
pub use step::{Node, Scope, Step, Task};
