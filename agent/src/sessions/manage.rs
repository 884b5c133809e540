//! The life of a session's run on this host: it is prepared, carried out, and recorded as ended in its plan.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stratavore_adapter::Kind;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{RunnerState, SessionStart, SessionSummary};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::entrypoint::StatusWriter;
use super::pressure::ParkingRank;
use super::{Error, RunPlan, SessionDir, SessionRun, Sessions, now_ms, prepare};
use crate::data_dir::ledger::read_unstarted_exit;
use crate::epoch::RunnerKey;
use crate::shim::exit;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Manages a session run from its start request until its final state is stored, and retries after errors.
pub(super) async fn manage(sessions: Arc<Sessions>, session_dir: SessionDir, plan: RunPlan) {
    let lock = sessions.lock_of(&session_dir.session);
    let runner = plan.runner.clone();
    if plan.start.kind != Kind::Command {
        // If memory runs short, the run with the lowest rank is parked first. Plain commands get no rank.
        let rank = ParkingRank { priority: plan.priority, created_ms: Reverse(plan.created_ms) };
        sessions.parking_ranks.lock().insert(runner.clone(), rank);
    }
    await_earlier_runners(&sessions, &session_dir, &plan).await;
    let _guard = loop {
        let guard = lock.lock().await;
        // Wait for any earlier run of the session to end, since it still has to read its last lines from the transcripts.
        if !session_dir.read_plans().iter().any(|other| other.epoch < plan.epoch && other.ended_ms == 0) {
            break guard;
        }
        drop(guard);
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    while let Some(plan) = super::session_dir::read_plan(&session_dir.plan_path(plan.epoch))
        && let Err(error) = Box::pin(prepare_and_run(&sessions, &session_dir, plan)).await
    {
        warn!(session = session_dir.session, %error, "managing the session run failed; retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    sessions.parking_ranks.lock().remove(&runner);
    sessions.ports.lock().remove(&runner); // Frees the run's reserved network ports.
}

/// Tells the user why the run does not begin, if an earlier one is still alive. That happens only after a restore or a fence.
async fn await_earlier_runners(sessions: &Sessions, session_dir: &SessionDir, plan: &RunPlan) {
    let status = StatusWriter::for_epoch(&session_dir.for_plan(plan), plan.epoch);
    for earlier in
        session_dir.read_plans().iter().filter(|other| other.epoch < plan.epoch && other.ended_ms == 0)
    {
        let Ok(key) = earlier.runner.parse::<RunnerKey>() else { continue };
        let id = key.runner_id();
        while runner_state(sessions, earlier).is_some() {
            status.report_wait(&format!(
                "runner {id} is still running the session; wait for the end of its turn, or run `stratavore kill {id}`"
            ));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn prepare_and_run(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    mut plan: RunPlan,
) -> Result<(), Error> {
    let session_dir = &session_dir.for_plan(&plan);
    let is_unprepared = !plan.ready && plan.failed.is_none();
    if is_unprepared {
        let mut gateway = sessions.gateway(&session_dir.session, plan.epoch);
        // While the runner waits for the preparation, it prints the progress messages from this writer.
        gateway.status_writer = Arc::new(StatusWriter::for_epoch(session_dir, plan.epoch));
        let cancel_at_runner_end = async {
            while runner_state(sessions, &plan).is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            gateway.cancellation.cancel();
            std::future::pending().await
        };
        let prepared = tokio::select! {
            prepared = Box::pin(prepare::prepare(sessions, session_dir, plan.clone(), &gateway)) => prepared,
            never = cancel_at_runner_end => never,
        };
        match prepared {
            Ok(ready) => plan = ready,
            Err(Error::RunnerEnded) => {}
            Err(error) => plan.failed = Some(error.to_string()),
        }
        // The cluster must know that nothing has run before the runner reads the plan and exits. It can then try another host.
        if !plan.ready {
            report_no_start(sessions, session_dir, &plan).await;
        }
        session_dir.save(&plan).await?;
    }
    if plan.ready {
        let run = SessionRun::load(sessions, session_dir, plan.clone()).await?;
        sessions.active_runs.lock().insert(session_dir.session.clone(), Arc::clone(&run));
        let ended = CancellationToken::new();
        // Once the program has ended, commands such as `exec` wait for the session's lock instead.
        let forward_questions = async {
            Box::pin(super::questions::forward(&run, &ended)).await;
            ended.cancelled().await;
            sessions.active_runs.lock().remove(&session_dir.session);
        };
        let serve_egress = Box::pin(super::egress::serve(&run, &ended));
        let assess = Box::pin(super::assessment::serve(&run, &ended));
        (plan.stored, (), (), ()) =
            tokio::join!(Box::pin(run.carry_out(&ended)), forward_questions, serve_egress, assess);
        sessions.keep_container(&session_dir.session, &plan).await;
        if let Some(run_dir) = run.run_dir() {
            sessions.run_tree_job(move || Ok(run_dir.clear()?)).await.ok();
        }
        let SessionSummary { activity, detail, .. } = run.summary();
        plan.last_state = (activity, detail);
    } else {
        if !is_unprepared {
            report_no_start(sessions, session_dir, &plan).await;
        }
        plan.stored = true;
    }
    let is_stored = plan.stored;
    session_dir.save(&RunPlan { ended_ms: now_ms(), ..plan }).await?;
    sessions.has_new_unsaved_work.fetch_or(!is_stored, Ordering::Relaxed);
    Ok(())
}

async fn report_no_start(sessions: &Sessions, session_dir: &SessionDir, plan: &RunPlan) {
    let activity = if plan.failed.is_some() { SessionState::Failed } else { SessionState::Starting };
    let summary = SessionSummary {
        activity: activity.as_str().into(),
        detail: plan.failed.clone().unwrap_or_default(),
        start: Some(SessionStart { notes: Vec::from_iter(plan.failed.clone()), ..Default::default() }),
        closed: true,
        ..Default::default()
    };
    Box::pin(sessions.pending_summaries.submit(&session_dir.session, plan.epoch, summary)).await;
}

/// The state of the plan's runner, or `None` if the runner has ended.
pub(super) fn runner_state(sessions: &Sessions, plan: &RunPlan) -> Option<RunnerState> {
    let (key, data_dir): (RunnerKey, _) = (plan.runner.parse().ok()?, sessions.registry.data_dir());
    if let Some(client) = sessions.registry.client(&key) {
        return Some(client.observation().state())
            .filter(|state| !matches!(state, RunnerState::Terminated | RunnerState::Failed));
    }
    // There is no connection to the runner, so look on disk. An *unstarted exit* records that it ended without ever starting.
    let dir = data_dir.epoch_dir(&key);
    let has_ended = !dir.exists()
        || matches!(exit::read(&dir), Ok(Some(_)))
        || read_unstarted_exit(data_dir, &key).is_some();
    (!has_ended).then_some(RunnerState::Starting)
}
