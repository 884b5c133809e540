//! Records the phases of a start. The log passes from the host agent to the warden and on to the entry point, each time in the
//! plan. The last two also keep it in a file, from which the host agent reports it.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;
use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_proto::{SessionState, v1};

use super::owner::Access;
use super::{GatewayClient, RunPlan, SessionDir, Sessions};

const FILE: &str = "start.json";
const FILE_BYTES_MAX: u64 = 64 << 10;
/// A shorter phase is not announced.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Conversation,
    Repository,
    History,
    Files,
    Checkpoint,
    Image,
    Environment,
    Sandbox,
    Setup,
}

impl Phase {
    /// Its name, and what a person who waits is told.
    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Conversation => ("conversation", "fetching the conversation and the settings"),
            Self::Repository => ("repository", "fetching the repository"),
            Self::History => ("history", "fetching the project's history"),
            Self::Files => ("files", "writing the files"),
            Self::Checkpoint => ("checkpoint", "storing the first checkpoint"),
            Self::Image => ("image", "providing the image"),
            Self::Environment => ("environment", "providing the environment"),
            Self::Sandbox => ("sandbox", "starting the sandbox"),
            Self::Setup => ("setup", "running the setup"),
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StartLog {
    /// Tells this run's file from an earlier one's.
    epoch: u64,
    phases: Vec<(Phase, u64)>,
    current: Option<Phase>,
    notes: Vec<String>,
    /// The notes that the model needs too.
    warnings: Vec<String>,
    /// The program has been started.
    pub(super) is_complete: bool,
    #[serde(skip)]
    file: Option<PathBuf>,
}

impl StartLog {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    pub(crate) fn kept_in(self, dir: &Path) -> Self {
        Self { file: Some(dir.join(FILE)), ..self }
    }

    /// A start does not fail for the lack of its times.
    fn save(&self) {
        if let Some((file, json)) = self.file.as_ref().zip(serde_json::to_vec(self).ok()) {
            let new = file.with_extension("new");
            std::fs::write(&new, json).and_then(|()| std::fs::rename(new, file)).ok();
        }
    }

    fn add(&mut self, phase: Phase, began: Instant) {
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
        crate::isolation::say(&text);
        self.notes.push(text);
    }

    /// Tells the model too.
    pub(crate) fn warn(&mut self, text: String) {
        self.warnings.push(text.replace(char::is_control, " "));
        self.note(text);
    }

    /// Ends the log, and puts the warnings before the program's first message.
    pub(super) fn complete(mut self, start: &mut Start) {
        (self.current, self.is_complete) = (None, true);
        self.save();
        let before = if start.mail.is_on { Some(&mut start.mail.notice) } else { start.message.as_mut() };
        if let Some(text) = before.filter(|text| !self.warnings.is_empty() && !text.starts_with('/')) {
            *text = format!("{NOTICE_MARK}Note that {}.\n\n{text}", self.warnings.join("; also, "))
                .trim_end()
                .into();
        }
    }

    /// The log of a prepared run, as far as it has got. This blocks.
    pub(super) fn read(session_dir: &SessionDir, plan: &RunPlan) -> Self {
        let inside = session_dir.owner.open(&session_dir.coding_agent_home().join(FILE), Access::Read).ok();
        let inside = inside.and_then(|file| {
            serde_json::from_reader(std::io::BufReader::new(file.take(FILE_BYTES_MAX))).ok()
        });
        let newest = inside
            .filter(|log: &Self| log.epoch == plan.epoch)
            .or_else(|| session_dir.run_dir(plan)?.read_json(FILE));
        newest.unwrap_or_else(|| plan.start_log.clone())
    }

    pub(super) fn to_proto(&self, plan: &RunPlan, secrets: &[String], has_ended: bool) -> v1::SessionStart {
        v1::SessionStart {
            phases: self
                .phases
                .iter()
                .map(|(phase, ms)| v1::StartPhase { name: phase.words().0.into(), ms: *ms })
                .collect(),
            waits_for: self.current.filter(|_| !has_ended).map_or("", |phase| phase.words().1).into(),
            notes: self.notes.iter().map(|note| super::journal::redact(secrets, note.clone())).collect(),
            inputs: plan.recipe.inputs.clone(),
        }
    }
}

/// The log while the host agent prepares a run.
#[derive(Debug)]
pub(super) struct Progress<'a> {
    pub(super) sessions: &'a Sessions,
    pub(super) gateway: &'a GatewayClient,
    /// Its epoch is 0 for work that no start waits for.
    pub(super) log: parking_lot::Mutex<StartLog>,
}

impl<'a> Progress<'a> {
    pub(super) fn unseen(sessions: &'a Sessions, gateway: &'a GatewayClient) -> Self {
        Self { sessions, gateway, log: Default::default() }
    }

    pub(super) fn time<T>(&self, phase: Phase, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let work = Box::pin(work);
        async move {
            let began = Instant::now();
            let result = tokio::select! {
                result = work => result,
                never = Box::pin(self.announce(phase)) => match never {},
            };
            self.log.lock().add(phase, began);
            result
        }
    }

    async fn announce(&self, phase: Phase) -> std::convert::Infallible {
        tokio::time::sleep(PATIENCE).await;
        let (epoch, detail) = (self.log.lock().epoch, phase.words().1);
        self.gateway.status_writer.write_line(detail);
        // The cluster knows a run only once its conversation is open.
        if epoch != 0 && phase != Phase::Conversation {
            let summary = v1::SessionSummary {
                activity: SessionState::Starting.as_str().into(),
                detail: detail.into(),
                ..Default::default()
            };
            self.sessions.pending_summaries.submit(&self.gateway.session, epoch, summary).await;
        }
        std::future::pending().await
    }

    pub(super) fn note(&self, text: String) {
        self.gateway.status_writer.write_line(&text);
        self.log.lock().notes.push(text);
    }

    pub(super) fn warn(&self, text: String) {
        self.log.lock().warnings.push(text.clone());
        self.note(text);
    }
}
