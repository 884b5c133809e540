//! The steps of a check's command, and the settings of their runners.

mod step;

use serde::{Deserialize, Serialize};
use stratavore_commands::Plan;
pub(crate) use stratavore_commands::shell::{self, OnFailure, Word};
pub(crate) use stratavore_commands::{Kind, Runner, Step, Task, TaskRunner, ini_value};

pub(crate) use self::step::StepSettings;
use crate::files::Tree;
use crate::{Invocation, text};

/// What a command is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Only well-known linters, type checkers and format checks.
    Lint,
    /// Only those, and at least one build.
    Build,
    #[default]
    Other,
}

pub fn role(invocation: Invocation<'_>) -> Role {
    let mut role = Role::Other;
    for step in steps(invocation) {
        match step.kind {
            Kind::Build => role = Role::Build,
            Kind::Lint if role == Role::Other => role = Role::Lint,
            Kind::Lint | Kind::Message => {}
            Kind::Utility if text::is_in(step.program(), "rm rimraf mkdir cp") => {}
            _ => return Role::Other,
        }
    }
    role
}

pub(crate) fn steps(invocation: Invocation<'_>) -> Vec<Step> {
    Plan::of(&Tree { top: invocation.top }, invocation.dir, invocation.command).steps()
}
