//! `OpenPreview`: starts the preview of a session if necessary, and reports its progress.
//! `ListPreviews` reports on those that exist.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::command::Launch;

use stratavore_model::session::preview::{Status, runner_name};
use stratavore_model::{Code, Command, Rejected, RunnerId, SessionRecord, State};
use stratavore_proto::{PreviewState, v1};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::StreamExt;
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::workflows::resolve_task;
use crate::convert::preview::report_to_proto;
use crate::convert::{command, id, status};
use crate::error::ApiError;
use crate::persons::is_personal;

/// How long one call waits for a preview that is starting.
const WAIT: Duration = Duration::from_secs(1);
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
const LOG_LINES: u64 = 200;
const LOG_BYTES_MAX: usize = 64 * 1024;

/// Simultaneous visitors take turns, so that only the first reads the source's journal. The index is a byte of the source's id.
static LAUNCHES: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];

struct Observation {
    status: Status,
    runner: Option<RunnerId>,
    preview: v1::Preview,
}

fn observe(state: &State, source: &SessionRecord, is_base: bool) -> Observation {
    let mut preview = v1::Preview {
        state: PreviewState::Starting.as_str().into(),
        session_id: source.id.to_string(),
        session_name: source.name.to_string(),
        project: source.project.to_string(),
        is_base,
        ..v1::Preview::default()
    };
    let Some(row) = source.newest_preview(state, is_base) else {
        return Observation { status: Status::Over, runner: None, preview };
    };
    let status = row.preview_status(state);
    let detail = || Some(status::detail(row, state)).filter(|text| !text.is_empty());
    preview.instance_id = row.id.to_string();
    preview.runner = row.runner.map(|id| id.to_string()).unwrap_or_default();
    preview.started_at_unix_ms = id::millis_to_proto(row.created_at);
    let report = report_to_proto(row.preview_report().cloned().unwrap_or_default());
    preview.note = report.note;
    match status {
        Status::Ready { port } => {
            preview.state = PreviewState::Ready.as_str().into();
            preview.port = port;
            preview.host = report.host;
            preview.servers = report.servers;
            preview.is_unused = report.is_unused;
        }
        Status::Failed => {
            preview.state = PreviewState::Failed.as_str().into();
            preview.message = report
                .failure
                .or_else(detail)
                .unwrap_or_else(|| "the preview ended before the application answered".into());
            let edit = if is_base {
                "The base has the files from before the task, so changes apply to new tasks.".into()
            } else {
                how_to_edit(source)
            };
            preview.next_step = report.next_step.map(|step| format!("{step}. {edit}")).unwrap_or_else(|| {
                format!(
                    "read the log or run `stratavore describe {}`, then start the preview again",
                    row.name
                )
            });
        }
        Status::Starting => preview.message = detail().unwrap_or_else(|| "starting the sandbox".into()),
        Status::Unwanted(_) | Status::Stopping | Status::Over => {
            preview.message = "waiting for the previous preview to stop".into()
        }
    }
    Observation { status, runner: row.runner, preview }
}

/// An edit in the user's own checkout does not reach a session.
fn how_to_edit(source: &SessionRecord) -> String {
    if source.spec.is_guarded() {
        "This session reads .stratavore.yaml from the base branch at each turn.".into()
    } else {
        format!(
            "The session has its own copy of the files, so ask the agent with `stratavore run --continue {} TASK`.",
            source.name
        )
    }
}

fn deleted_session() -> Rejected {
    Rejected::new(
        Code::SessionNotFound,
        "the session was deleted, or has not been used for thirty days",
        "resume it if `stratavore sessions` still lists it, or start a new task from its branch",
    )
}

fn check_is_configured(state: &State, source: &SessionRecord) -> Result<(), Rejected> {
    source.check_is_no_preview()?;
    // A host reports the section when a run starts and when it ends. A row that was rebuilt from the store has no report.
    if source.has_preview()
        || source.summary.start.is_none()
        || source.owning_runner(state).is_some()
        || source.is_being_stored(state)
    {
        return Ok(());
    }
    let place = if source.spec.is_guarded() { "on the base branch" } else { "in the session's files" };
    let message = format!(
        "session {} has no preview, because .stratavore.yaml {place} has no valid `preview` section",
        source.name
    );
    let next = format!(
        "add a section such as `preview: {{command: npm run dev, port: 5173}}`. {}",
        how_to_edit(source)
    );
    Err(Rejected::bad_argument("session", message, next))
}

/// Replaces advice that is meant for `launch --no-queue`.
fn advise_visitor(source: &SessionRecord, refusal: Rejected) -> Rejected {
    let project = &source.project;
    let (cause, next) = match refusal.code {
        Code::QuotaReached => (
            "the quota is full",
            format!(
                "try again when a runner has ended (see `stratavore runners {project}`), or raise the quota with `stratavore quotas set`"
            ),
        ),
        Code::NoCapacity => ("the hosts are full", "try again when a runner has ended, or add a host".into()),
        Code::NoSuitableHost => (
            "a preview needs an up-to-date host that offers sandboxes",
            "run `stratavore doctor` to check the hosts".into(),
        ),
        _ => return refusal,
    };
    Rejected::new(refusal.code, format!("{cause}: {}", refusal.message), next)
}

impl Api {
    pub(super) fn add_preview_links(&self, session: &mut v1::Session) {
        if let Some((preview, links)) = session.preview.as_mut().zip(self.preview_links.as_ref()) {
            preview.url = format!("{links}/{}", session.id);
            preview.base_url = format!("{}/base", preview.url);
        }
    }

    /// Checks that the session exists, and that the caller may read its files.
    pub(crate) fn check_preview_access(
        &self,
        caller: &Authorized<Operate>,
        session: Uuid,
    ) -> Result<(), ApiError> {
        self.check_not_quarantined()?;
        Ok(self.raft.read(|state| {
            let row = state.session(session).filter(|row| !row.deleted).ok_or_else(deleted_session)?;
            caller.require_permission(state, Some(&row.project))
        })?)
    }

    pub(crate) async fn open_preview(
        &self,
        caller: Authorized<Operate>,
        request: v1::OpenPreviewRequest,
    ) -> Result<v1::Preview, ApiError> {
        self.prepare_read(None).await?;
        if let Ok(id) = request.session.parse() {
            self.check_preview_access(&caller, id)?;
        }
        let source =
            Box::new(self.raft.read(|state| resolve_task(state, &caller, &request.session).cloned())?);
        self.check_preview_access(&caller, source.id)?;
        self.raft.read(|state| check_is_configured(state, &source))?;
        let look = || self.raft.read(|state| observe(state, &source, request.base));
        let deadline = Instant::now() + WAIT;
        let mut applied = self.raft.subscribe_to_applied_index();
        let failed_runner = look().runner.filter(|_| request.restart);
        let needs_launch = |seen: &Observation| {
            seen.status == Status::Over || (seen.status == Status::Failed && seen.runner == failed_runner)
        };
        while Instant::now() < deadline {
            let seen = look();
            match seen.status {
                _ if needs_launch(&seen) => {
                    let _turn = LAUNCHES[usize::from(source.id.as_bytes()[0])].lock().await;
                    if needs_launch(&look()) {
                        Box::pin(self.launch_preview(&caller, source.id, request.base)).await?;
                    }
                }
                Status::Ready { .. } | Status::Failed => break,
                // The leader kills it too, so a refusal does no harm.
                Status::Unwanted(runner) => drop(Box::pin(self.sessions.kill_preview(runner)).await),
                Status::Starting | Status::Stopping | Status::Over => {}
            }
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
        let mut seen = look();
        if matches!(seen.status, Status::Starting | Status::Failed) {
            seen.preview.log = Box::pin(self.read_preview_log(caller, &seen)).await;
        }
        Ok(seen.preview)
    }

    /// The end of the log, or why it is missing.
    async fn read_preview_log(&self, caller: Authorized<Operate>, seen: &Observation) -> String {
        let Some(runner) = seen.runner else { return String::new() };
        match timeout(LOG_TIMEOUT, Box::pin(self.read_log_end(caller, runner))).await {
            Ok(Ok(log)) => log,
            _ if seen.status == Status::Starting => String::new(),
            Ok(Err(error)) => format!("The log cannot be read: {error}"),
            Err(_) => "The host did not send the log in time.".into(),
        }
    }

    pub(crate) async fn list_previews(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListPreviewsRequest,
    ) -> Result<v1::ListPreviewsResponse, ApiError> {
        self.prepare_read(None).await?;
        if !request.project.is_empty() {
            self.check_project_permission(&caller, &request.project)?;
        }
        let mut found = self.raft.read(|state| {
            let wanted = Some(&request.session).filter(|name| !name.is_empty());
            let wanted = wanted.map(|name| resolve_task(state, &caller, name)).transpose()?.map(|row| row.id);
            let targets =
                state.previews().filter_map(|row| row.spec.preview()).map(|spec| (spec.source, spec.is_base));
            let mut previews = Vec::new();
            for (source, is_base) in BTreeSet::from_iter(targets) {
                let source = state.session(source).filter(|source| {
                    wanted.is_none_or(|id| id == source.id)
                        && (request.project.is_empty() || request.project == source.project.as_str())
                        && caller.is_allowed(state, Some(&source.project))
                });
                let seen = source.map(|source| observe(state, source, is_base));
                let is_shown = |seen: &Observation| {
                    matches!(seen.status, Status::Starting | Status::Ready { .. } | Status::Failed)
                };
                previews.extend(seen.filter(is_shown));
            }
            Ok::<_, Rejected>(previews)
        })?;
        found.sort_by_key(|seen| seen.preview.started_at_unix_ms);
        let mut previews = Vec::new();
        for mut seen in found {
            if request.with_logs && !request.session.is_empty() {
                seen.preview.log = Box::pin(self.read_preview_log(caller.clone(), &seen)).await;
            }
            previews.push(seen.preview);
        }
        Ok(v1::ListPreviewsResponse { previews })
    }

    async fn launch_preview(
        &self,
        caller: &Authorized<Operate>,
        source: Uuid,
        is_base: bool,
    ) -> Result<(), ApiError> {
        let source = self.raft.read(|state| state.session(source).cloned()).ok_or_else(deleted_session)?;
        let (preview, origin) = Box::pin(self.sessions.plan_preview(&source, is_base)).await?;
        let mut spec = source.spec_for_preview(preview, origin);
        // A colleague's fork would get the same variables.
        spec.env =
            source.spec.env.iter().filter(|(name, value)| !is_personal(name, value)).cloned().collect();
        spec.hold_ms = self.raft.read(|state| self.sessions.config.hold_within(state));
        let launch = Launch {
            project: source.project.clone(),
            ids: command::runner_ids(1)?,
            name: runner_name(source.id, is_base).parse().ok(),
            spec,
            no_queue: true,
        };
        let request_id = Uuid::new_v4().to_string();
        let is_started_elsewhere = |state: &State| observe(state, &source, is_base).status != Status::Over;
        match Box::pin(
            self.propose_and_respond(caller, &request_id, Ok(Command::Launch(launch)), |_, _| Some(())),
        )
        .await
        {
            Err(ApiError::Rejected(refusal))
                if refusal.code == Code::NameTaken && self.raft.read(is_started_elsewhere) =>
            {
                Ok(())
            }
            Err(ApiError::Rejected(refusal)) => Err(advise_visitor(&source, refusal).into()),
            result => result,
        }
    }

    async fn read_log_end(&self, caller: Authorized<Operate>, runner: RunnerId) -> Result<String, ApiError> {
        let request = v1::ReadLogsRequest {
            runner: runner.to_string(),
            tail_lines: Some(LOG_LINES),
            ..Default::default()
        };
        let mut chunks = self.read_logs(caller, request).await?;
        let mut log = Vec::new();
        while let Some(chunk) = chunks.next().await {
            log.extend_from_slice(&chunk?.data);
            log.drain(..log.len().saturating_sub(LOG_BYTES_MAX));
        }
        Ok(stratavore_forge::text::plain(&String::from_utf8_lossy(&log)))
    }
}
