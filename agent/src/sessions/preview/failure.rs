//! Why a preview does not run, and what to do next.

use std::io;
use std::process::ExitStatus;

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("could not be run: {0}")]
    Spawn(#[from] io::Error),
    #[error("has no directory {0}")]
    NoDirectory(String),
    #[error("exited ({0})")]
    Exited(ExitStatus),
    #[error("did not finish within {0}")]
    Slow(humantime::Duration),
    #[error("does not listen on port {wanted}, but the application listens on port {found}")]
    WrongPort { wanted: u16, found: String },
    #[error("did not listen on port {0} within {1}")]
    NotListening(u16, humantime::Duration),
    #[error("listens on port {0}, but did not answer an HTTP request within {1}")]
    NoAnswer(u16, humantime::Duration),
    #[error("answers `/` with the status {0}")]
    Status(u16),
}

#[derive(Debug, Clone)]
pub(super) enum Part {
    /// With its command.
    Preparation(String),
    /// With its name.
    Server(Option<String>),
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Preparation(command) => {
                write!(f, "the preparation `{:.80}`", command.trim().replace('\n', "; "))
            }
            Self::Server(Some(name)) => write!(f, "the server {name}"),
            Self::Server(None) => f.write_str("the preview command"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{part} {cause}")]
pub(in crate::sessions) struct Failure {
    pub(super) part: Part,
    pub(super) cause: Cause,
}

impl Failure {
    pub(super) fn next_step(&self) -> String {
        let section = match &self.part {
            Part::Server(Some(name)) => format!("preview.servers.{name}"),
            Part::Server(None) => "preview".into(),
            Part::Preparation(_) if matches!(self.cause, Cause::Slow(_)) => {
                return "check that it needs no input and starts no server, or raise `preview.timeout` in .stratavore.yaml".into();
            }
            Part::Preparation(_) => {
                return "read the log, then ask the agent to fix the application or `preview.prepare` in .stratavore.yaml".into();
            }
        };
        match &self.cause {
            Cause::Exited(status) if status.success() => {
                format!("change `{section}.command` in .stratavore.yaml so that the server stays in the foreground")
            }
            Cause::Spawn(_) | Cause::Exited(_) | Cause::Slow(_) | Cause::Status(_) => {
                format!("read the log, then ask the agent to fix the application or `{section}.command` in .stratavore.yaml")
            }
            Cause::NoDirectory(_) => format!("correct `{section}.dir` in .stratavore.yaml"),
            Cause::WrongPort { .. } => {
                format!("correct `{section}.port` in .stratavore.yaml, or make the command listen on $PORT")
            }
            Cause::NotListening(..) => format!(
                "check `{section}.command` and `{section}.port` in .stratavore.yaml; for a slow start, raise `preview.timeout`"
            ),
            Cause::NoAnswer(..) => {
                "read the log, and check that the server uses plain HTTP; for a slow start, raise `preview.timeout` in .stratavore.yaml".into()
            }
        }
    }
}
