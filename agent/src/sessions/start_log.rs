//! The host agent's side of a [`StartLog`]: it times its own phases, and reports the log to the cluster.

use std::io::Read;
use std::time::{Duration, Instant};

use stratavore_proto::{SessionState, v1};

use super::owner::Access;
use super::{GatewayClient, RunPlan, SessionDir, Sessions};
use crate::isolation::start_log::FILE;
pub(super) use crate::isolation::start_log::{Phase, StartLog};

const FILE_BYTES_MAX: u64 = 64 << 10;
/// A shorter phase is not announced.
const PATIENCE: Duration = Duration::from_secs(1);

impl StartLog {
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
        let mut notes = self.notes.clone();
        let failure =
            self.setup_failure.as_ref().and_then(|why| notes.iter().position(|note| note.starts_with(why)));
        // The cluster keeps only the beginnings of the first notes.
        if let Some(note) = failure.map(|at| notes.remove(at)) {
            notes.insert(0, format!("{}{note}", stratavore_proto::SETUP_FAILURE_NOTE));
        }
        let (host, port) = self.preview_address.clone().unzip();
        let (failure, next_step) = self.preview_failure.clone().unzip();
        // After its proof, a setup task needs its own sandbox mostly to write the result, which is no news.
        let is_awaited =
            |phase: &Phase| !has_ended && (*phase != Phase::Sandbox || plan.work.setup.is_none());
        v1::SessionStart {
            phases: self
                .phases
                .iter()
                .map(|(phase, ms)| v1::StartPhase { name: phase.words().0.into(), ms: *ms })
                .collect(),
            waits_for: self.current.filter(is_awaited).map_or("", |phase| phase.words().1).into(),
            notes: notes.into_iter().map(|note| super::journal::redact(secrets, note)).collect(),
            inputs: plan.recipe.inputs.clone(),
            cost_limit: self.cost_limit,
            tools: self.tools.clone(),
            has_preview: plan.preview.is_none() && plan.work.terms.preview.is_some(),
            preview: plan.preview.as_ref().map(|preview| v1::PreviewReport {
                servers: self.preview_answers.iter().cloned().map(Into::into).collect(),
                note: preview.note().map(|text| super::journal::redact(secrets, text)),
                is_unused: false,
                host,
                port: port.map(u32::from),
                failure: failure.map(|text| super::journal::redact(secrets, text)),
                next_step,
            }),
            shortfalls: self
                .shortfalls
                .iter()
                .map(|text| super::journal::redact(secrets, text.clone()))
                .collect(),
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
