//! What was left out of a proposal, and why.

use std::collections::BTreeMap;
use std::fmt;

use crate::render::excerpt;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Omission {
    /// A job, a step or a service.
    pub what: String,
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Reason {
    #[error("publishes, pushes or deploys")]
    Publishes,
    #[error("needs a secret")]
    Secret,
    #[error("needs Docker")]
    Docker,
    #[error("needs root")]
    Root,
    #[error("needs an outside server")]
    Network,
    #[error("needs a process that keeps running")]
    Server,
    #[error("rewrites source files")]
    Rewrites,
    #[error("depends on commits, and a task's work is uncommitted")]
    GitState,
    #[error("does not run on Linux")]
    OtherPlatform,
    #[error("needs another toolchain")]
    OtherToolchain,
    #[error("does not run for an ordinary pull request")]
    NotForPullRequests,
    #[error("may fail in CI")]
    MayFail,
    #[error("does not test or lint the code")]
    NoCheck,
    #[error("builds the documentation, and is not translated")]
    Documentation,
    #[error("other checks cover the same code")]
    Redundant,
    #[error("only one environment of a matrix is used")]
    OtherEnvironment,
    #[error("no check runs them with that database")]
    OtherDatabase,
    #[error("would overwrite what another job has set up")]
    Conflict,
    #[error("is not a shell script")]
    OtherShell,
    #[error("uses a directory that is not in the repository")]
    OutsideTree,
    #[error("includes itself, or is nested too deeply")]
    Recursive,
    #[error("does not fit into the file")]
    TooLarge,
    #[error("a file has at most {} checks", crate::CHECKS_MAX)]
    TooManyChecks,
    #[error("its setup fails in a fresh sandbox")]
    SetupFailed,
    #[error("fails in a fresh sandbox without any change")]
    Fails,
    #[error("fails in a fresh sandbox, perhaps for lack of {0}")]
    FailsWithout(String),
    #[error("needs the output of a step that is left out")]
    AfterLostStep,
    #[error("may not work here, and other checks test the same packages")]
    FurtherSuite,
    #[error("this CI system is not translated")]
    OtherSystem,
    #[error("has no known image or port")]
    UnknownService,
    #[error("cannot evaluate `{0:.60}`")]
    Expression(String),
    #[error("{0:.80} has no local equivalent")]
    Unavailable(String),
    #[error("{0}")]
    NoServices(String),
    #[error("is not translated")]
    NotTranslated,
    #[error("the service {0} of another job takes its place")]
    OtherService(String),
}

impl Omission {
    pub(crate) fn of_command(command: &str, reason: Reason) -> Self {
        Self { what: format!("`{}`", excerpt(command, 60)), reason }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", excerpt(&self.what, 120), excerpt(&self.reason.to_string(), 160))
    }
}

/// Joins the jobs of a file that have the same reason. Parts of translated jobs come first, because they matter most.
pub(crate) fn summarize(all: Vec<Omission>) -> Vec<Omission> {
    let mut parts = Vec::new();
    let mut jobs: BTreeMap<(String, Reason), Vec<String>> = BTreeMap::new();
    for omission in crate::unique(all) {
        match omission.what.split_once(", job ").filter(|(file, _)| !file.contains(' ')) {
            Some((file, name)) => jobs.entry((file.into(), omission.reason)).or_default().push(name.into()),
            None => parts.push(omission),
        }
    }
    for ((file, reason), names) in jobs {
        let what = match &names[..] {
            [name] => format!("{file}, job {name}"),
            [first, second, rest @ ..] if rest.len() > 1 => {
                format!("{file}, jobs {first}, {second} and {} more", rest.len())
            }
            _ => format!("{file}, jobs {}", names.join(", ")),
        };
        parts.push(Omission { what, reason });
    }
    parts
}
