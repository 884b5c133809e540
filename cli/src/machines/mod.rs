//! Works on machines over the person's own `ssh`: `hosts add`, and `cluster create`, `upgrade`, `restore` and `uninstall`.
//!
//! Each machine is first asked for its [`facts`]. From these, [`plan`] decides without any I/O what is to be done. One more
//! connection then carries the plan out with `scripts/install.sh`, which either finishes or rolls back.

pub(crate) mod add;
mod address;
mod advertise;
pub(crate) mod create;
mod facts;
mod known;
mod login;
mod machine;
mod plan;
mod readiness;
mod release;
mod report;
pub(crate) mod restore;
#[cfg(target_os = "linux")]
pub(crate) mod setup;
mod ssh;
#[cfg(test)]
mod tests;
mod tools;
pub(crate) mod uninstall;
mod units;
pub(crate) mod upgrade;
pub(crate) mod upgrade_backup;
mod upgrade_maintenance;

use clap::{Args, ValueEnum};

use crate::args::value;

/// How many machines are worked on at once. More would only share the same uplink.
const PARALLEL: usize = 8;

#[derive(Debug, Clone, Args)]
pub(crate) struct ReleaseArg {
    /// Take the programs from this release, which has a file SHA256SUMS; by default from beside this program.
    #[arg(long, value_name = "DIR|URL", env = value::env_name_unless_empty("STRATAVORE_RELEASE"), hide_env_values = true)]
    release: Option<String>,
}

/// What a machine is to the cluster. One machine can be both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Role {
    Node,
    Host,
}

impl Role {
    fn word(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Host => "host",
        }
    }

    /// The user of the system's service.
    fn account(self) -> &'static str {
        match self {
            Self::Node => "stratavore-node",
            Self::Host => "stratavore-agent",
        }
    }

    /// The name of the program, and of its service.
    fn program(self) -> &'static str {
        match self {
            Self::Node => "stratavored",
            Self::Host => "stratavore-agent",
        }
    }
}

/// Whose services they are: the system's, or those of a user without root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    System,
    User,
}

impl Scope {
    fn word(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User => "user",
        }
    }

    /// The command that shows the log of a role's service.
    fn journal(self, role: Role) -> String {
        match self {
            Self::System => format!("journalctl --unit {}", role.program()),
            Self::User => format!("journalctl --user-unit {}", role.program()),
        }
    }
}
