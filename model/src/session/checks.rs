//! A session's *checks*: the commands that must succeed before its task is done. Its host runs them.

use serde::Serialize;

use crate::apply::reply::Rejected;

const COMMANDS_MAX: usize = 32;
const COMMAND_BYTES_MAX: usize = 4096;
const ROUNDS_MAX: u32 = 100;

/// The values of [`CheckReport::state`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CheckState {
    /// Also stands for a word of a later release.
    #[default]
    NotRun,
    Running,
    /// The coding agent has been told of a failure.
    Fixing,
    Passed,
    Failed,
    /// Something fails, but none of it counts against the task.
    FailsOnBase,
}

impl CheckState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotRun => "",
            Self::Running => "running",
            Self::Fixing => "fixing",
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::FailsOnBase => "fails_on_base",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Self {
        [Self::Running, Self::Fixing, Self::Passed, Self::Failed, Self::FailsOnBase]
            .into_iter()
            .find(|state| state.as_str() == word)
            .unwrap_or_default()
    }
}

/// What a launch adds to the checks of `.stratavore.yaml`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Checks {
    pub commands: Vec<String>,
    /// How often failures go back to the coding agent.
    pub rounds: Option<u32>,
}

/// The API's message of this name describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CheckReport {
    pub state: String,
    pub round: u32,
    pub results: Vec<CheckResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct CheckResult {
    pub command: String,
    pub failure: String,
    pub fails_on_base: bool,
}

impl Checks {
    pub(crate) fn check(&self) -> Result<(), Rejected> {
        let fits = |command: &String| command.len() <= COMMAND_BYTES_MAX && !command.contains('\0');
        if self.commands.len() <= COMMANDS_MAX
            && self.commands.iter().all(fits)
            && self.rounds <= Some(ROUNDS_MAX)
        {
            return Ok(());
        }
        let message = format!(
            "the limits are {COMMANDS_MAX} checks of {COMMAND_BYTES_MAX} bytes, and {ROUNDS_MAX} rounds"
        );
        Err(Rejected::bad_argument("spec.session.checks", message, "put the commands into a script"))
    }
}

impl CheckReport {
    #[must_use]
    pub fn state(&self) -> CheckState {
        CheckState::parse(&self.state)
    }

    pub(super) fn truncate(&mut self) {
        self.results.truncate(2 * COMMANDS_MAX);
        let texts = self.results.iter_mut().flat_map(|result| [&mut result.command, &mut result.failure]);
        for text in texts.chain([&mut self.state]) {
            text.truncate(text.floor_char_boundary(super::SHORT_TEXT_BYTES_MAX));
        }
    }
}

impl super::Summary {
    #[must_use]
    pub fn check_state(&self) -> CheckState {
        self.checks.as_deref().map(CheckReport::state).unwrap_or_default()
    }
}
