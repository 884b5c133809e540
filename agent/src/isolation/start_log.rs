//! Records the phases of a start. The log passes from the host agent to the warden and on to the entry point, each time in the
//! plan. The last two also keep it in a file, from which the host agent reports it.

use std::path::{Path, PathBuf};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;
use stratavore_adapter::mail::NOTICE_MARK;

pub(crate) const FILE: &str = "start.json";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Conversation,
    Repository,
    History,
    Files,
    Checkpoint,
    Image,
    Proof,
    Environment,
    Sandbox,
    Setup,
    Services,
    Preparation,
    Application,
}

impl Phase {
    /// Its name, and what a person who waits is told.
    pub(crate) const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Conversation => ("conversation", "fetching the conversation and the settings"),
            Self::Repository => ("repository", "fetching the repository"),
            Self::History => ("history", "fetching the project's history"),
            Self::Files => ("files", "writing the files"),
            Self::Checkpoint => ("checkpoint", "storing the first checkpoint"),
            Self::Image => ("image", "preparing the container image"),
            Self::Proof => ("proof", "testing the project's setup in a fresh sandbox"),
            Self::Environment => ("environment", "preparing dependencies"),
            Self::Sandbox => ("sandbox", "starting the sandbox"),
            Self::Setup => ("setup", "running the setup"),
            Self::Services => ("services", "starting the services"),
            Self::Preparation => ("preparation", "preparing the application's data"),
            Self::Application => ("application", "waiting for the application to answer"),
        }
    }
}

/// How a server of a preview has answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) name: Option<String>,
    pub(crate) port: u16,
    /// The host name that it accepts.
    pub(crate) host: String,
    pub(crate) status: u16,
}

impl From<Answer> for stratavore_proto::v1::PreviewServer {
    fn from(Answer { name, port, host, status }: Answer) -> Self {
        Self { name, port: port.into(), host, status: status.into() }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StartLog {
    /// Tells this run's file from an earlier one's.
    pub(crate) epoch: u64,
    pub(crate) phases: Vec<(Phase, u64)>,
    pub(crate) current: Option<Phase>,
    pub(crate) notes: Vec<String>,
    /// The notes that the model needs too.
    pub(crate) warnings: Vec<String>,
    /// The first of them that is about a failed setup.
    pub(crate) setup_failure: Option<String>,
    /// The last lines that the failed command printed.
    pub(crate) setup_output: Option<String>,
    /// A new tree has got all that its setup installs.
    pub(crate) is_installed: bool,
    /// The environment was built from other versions of the files that its setup reads.
    pub(crate) is_build_outdated: bool,
    /// From a task's `.stratavore.yaml`, in millionths of a dollar.
    pub(crate) cost_limit: Option<u64>,
    /// The language versions that are as `workspace.tools` wants them.
    pub(crate) tools: Vec<String>,
    /// The warnings about what `.stratavore.yaml` asks for and the session lacks.
    pub(crate) shortfalls: Vec<String>,
    /// The host name and port under which a preview's application answers.
    pub(crate) preview_address: Option<(String, u16)>,
    pub(crate) preview_answers: Vec<Answer>,
    /// Why a preview ended, and what to do next.
    pub(crate) preview_failure: Option<(String, String)>,
    /// The program has been started.
    pub(crate) is_complete: bool,
    #[serde(skip)]
    file: Option<PathBuf>,
}

impl StartLog {
    pub(crate) fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    pub(crate) fn kept_in(self, dir: &Path) -> Self {
        Self { file: Some(dir.join(FILE)), ..self }
    }

    /// A start does not fail for the lack of its times.
    pub(crate) fn save(&self) {
        if let Some((file, json)) = self.file.as_ref().zip(serde_json::to_vec(self).ok()) {
            let new = file.with_extension("new");
            std::fs::write(&new, json).and_then(|()| std::fs::rename(new, file)).ok();
        }
    }

    pub(crate) fn add(&mut self, phase: Phase, began: Instant) {
        let ms = began.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        match self.phases.iter_mut().find(|(known, _)| *known == phase) {
            Some((_, sum)) => *sum += ms,
            None => self.phases.push((phase, ms)),
        }
    }

    pub(crate) fn time<T>(&mut self, phase: Phase, work: impl FnOnce(&mut Self) -> T) -> T {
        let began = Instant::now();
        self.current = Some(phase);
        self.save();
        let result = work(self);
        self.add(phase, began);
        result
    }

    /// Tells the person, at the terminal and in `describe`.
    pub(crate) fn note(&mut self, text: String) {
        super::say(&text);
        self.notes.push(text);
    }

    /// Tells the model too.
    pub(crate) fn warn(&mut self, text: String) {
        self.warnings.push(text.replace(char::is_control, " "));
        self.note(text);
    }

    /// `init` and `run` show such a warning too.
    pub(crate) fn warn_of_shortfall(&mut self, text: String) {
        self.shortfalls.push(text.clone());
        self.warn(text);
    }

    /// What has failed in the setup, followed by the last lines of its output.
    pub(crate) fn failure_lines(&self) -> Vec<String> {
        const LINES_MAX: usize = 7;
        let output =
            Vec::from_iter(self.setup_output.iter().flat_map(|output| output.lines()).map(String::from));
        self.setup_failure.iter().chain(&output[output.len().saturating_sub(LINES_MAX)..]).cloned().collect()
    }

    /// Ends the log, and puts the warnings before the program's first message.
    pub(crate) fn complete(mut self, start: &mut Start) {
        (self.current, self.is_complete) = (None, true);
        self.save();
        let before = if start.mail.is_on { Some(&mut start.mail.notice) } else { start.message.as_mut() };
        if let Some(text) = before.filter(|text| !self.warnings.is_empty() && !text.starts_with('/')) {
            let output = self.setup_output.iter().filter(|output| !output.is_empty());
            let output = String::from_iter(output.map(|output| {
                format!(" The setup's output ends with:\n{}", stratavore_adapter::mail::quoted(output))
            }));
            *text = format!("{NOTICE_MARK}Note that {}.{output}\n\n{text}", self.warnings.join("; also, "))
                .trim_end()
                .into();
        }
    }
}
