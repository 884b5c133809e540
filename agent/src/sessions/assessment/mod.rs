//! Assesses a task's files outside its reach (rule G8). This file is the host agent's part.
//!
//! ```text
//! entry point --Request--> host agent --Order--> warden --> fresh sandboxes
//! entry point <-Response-- host agent <-result-- warden
//! ```
//!
//! The host agent takes a checkpoint and keeps the record. The warden makes the trials, so they have the runner's place in the quota, its
//! limits, its budget and its fence. All three talk through files, so the host agent may restart meanwhile.

mod base_results;
pub(super) mod edited_file;
mod proof;
pub(super) mod setup_lab;
pub(super) mod trials;

use std::io::{BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use stratavore_adapter::answer::is_feedback;
use stratavore_checkpoint::{
    CheckSettings, Checkpoint, Comparison, Overlay, SharedHistory, Sides, Variant, Vault,
};
use stratavore_journal::assessment::{Assessment, Evidence, Gaps, Opinion};
use stratavore_journal::{CheckpointReason, MessageSource, Point, Record, names};
use stratavore_settings::write::replace_private;
use stratavore_test_report::ChangedLines;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::trials::{Gathered, Job, ORDER_FILE, Order};
use super::core::evidence::{FreshRun, NO_CHECKS, Stage, Subject};
use super::core::verdict::Finding;
use super::core::{check_runs, gaps, opinion};
use super::journal::{for_each_record, redact};
use super::owner::Access;
use super::start_log::StartLog;
use super::work::{REQUEST_FILE, RESPONSE_FILE, Request, Response, Reviewer, is_agent_setting};
use super::{Error, SessionRun, run_blocking};
use crate::isolation::sandbox::RunDir;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const WITHDRAWAL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// What the tree of a fresh sandbox is made from.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum TreeSource {
    Variant(Box<Checkpoint>, Overlay),
    Review { sides: Box<Sides>, task: String, trusted: Option<String> },
}

/// A job.
pub(super) fn compare(vault: PathBuf, sides: Sides, checks: CheckSettings) -> Result<Comparison, Error> {
    Ok(Vault::open(&vault)?.compare(&sides, &checks)?)
}

/// A job.
pub(super) fn changed_lines(vault: PathBuf, sides: Sides) -> Result<ChangedLines, Error> {
    Ok(Vault::open(&vault)?.changed_lines(&sides)?)
}

/// A job.
pub(super) fn write_trial_tree(
    vault: PathBuf,
    source: TreeSource,
    tree: stratavore_checkpoint::Destination,
    shared: SharedHistory,
) -> Result<(), Error> {
    let vault = Vault::open(&vault)?;
    Ok(match source {
        TreeSource::Variant(checkpoint, overlay) => {
            vault.restore_variant(&checkpoint, &overlay, &tree, Some(&shared))
        }
        TreeSource::Review { sides, task, trusted } => vault.restore_for_review(
            &sides,
            task,
            trusted.as_deref(),
            &is_agent_setting,
            &tree,
            Some(&shared),
        ),
    }?)
}

/// Answers the requests of a run's entry point until `ended` is cancelled.
pub(super) async fn serve(run: &Arc<SessionRun>, ended: &CancellationToken) {
    let Some(dir) = run.run_dir().filter(|_| run.plan.work.is_assessed()) else { return };
    let mut answered = None;
    let start = &run.plan.start;
    // A merge moves the base.
    let merges = run
        .plan
        .work
        .publishing
        .as_ref()
        .is_some_and(|publishing| publishing.base_tip.is_some() && !publishing.pushed.is_empty());
    let mut is_base_due = run.plan.work.tries_fresh_first(start)
        && run.plan.work.follows(start)
        && !merges
        && !run.plan.work.only_merges();
    while ended.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        if is_base_due && run.has_started() {
            is_base_due = false;
            if let Err(error) =
                Box::pin(Assessor { run, dir: &dir, request: &Request::default(), ended }.order_base()).await
            {
                tracing::debug!(session = run.session_dir.session, %error, "the base is not tried early");
            }
        }
        let Some(request) = read_request(run).await.filter(|request| answered.as_ref() != Some(&request.id))
        else {
            continue;
        };
        match Box::pin(Assessor { run, dir: &dir, request: &request, ended }.answer()).await {
            Ok(()) => answered = Some(request.id),
            Err(Error::RunnerEnded) => return,
            Err(error) => {
                warn!(session = run.session_dir.session, %error, "cannot assess a task's files; retrying");
                ended.run_until_cancelled(tokio::time::sleep(RETRY_DELAY)).await;
            }
        }
    }
}

async fn read_request(run: &SessionRun) -> Option<Request> {
    let dir = run.session_dir.clone();
    let read = move || {
        let path = dir.coding_agent_home().join(REQUEST_FILE);
        // There is none most of the time, and opening it as its owner costs more.
        path.symlink_metadata()?;
        let file = dir.owner.open(&path, Access::Read)?;
        Ok(serde_json::from_reader(BufReader::new(file.take(REQUEST_BYTES_MAX)))?)
    };
    run_blocking(read).await.ok()
}

/// What one request has led to.
#[derive(Default)]
struct Assessed {
    /// `None` if the session has to run its checks first.
    assessment: Option<Assessment>,
    objections: Vec<Finding>,
    fresh: FreshRun,
}

/// The work on one request.
struct Assessor<'a> {
    run: &'a Arc<SessionRun>,
    dir: &'a RunDir,
    request: &'a Request,
    ended: &'a CancellationToken,
}

impl Assessor<'_> {
    async fn answer(&self) -> Result<(), Error> {
        let Assessed { assessment, objections, fresh } = match Box::pin(self.assess()).await {
            Err(error @ (Error::RunnerEnded | Error::Transient(_))) => return Err(error),
            // The files are changing again, so there is nothing to record.
            Err(_) if self.is_withdrawn().await => return Ok(()),
            Err(_) if self.request.stage == Stage::BeforeChecks => Assessed::default(),
            Err(error) => Assessed {
                assessment: Some(self.without_result(&error.to_string()).await?),
                ..Assessed::default()
            },
            Ok(assessed) => assessed,
        };
        let id = self.request.id.clone();
        let dir = self.dir.clone();
        self.run
            .with_journal(move |_, journal| {
                journal.append(assessment.map(|assessment| Record::Assessment(assessment.into())))?;
                let response = Response { id, objections, fresh, review: opinion::message(journal) };
                dir.show_file(RESPONSE_FILE, serde_json::to_vec(&response)?)
            })
            .await
    }

    /// Whether the entry point has stopped waiting, because a message has come.
    async fn is_withdrawn(&self) -> bool {
        let is_gone = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
        match read_request(self.run).await {
            Some(request) => request.id != self.request.id,
            None => self
                .run
                .session_dir
                .coding_agent_home()
                .join(REQUEST_FILE)
                .symlink_metadata()
                .is_err_and(is_gone),
        }
    }

    async fn without_result(&self, why: &str) -> Result<Assessment, Error> {
        let assessing = &self.run.plan.work.assessing;
        let newest = self.run.with_journal(|_, journal| Ok(journal.newest_checkpoint.clone())).await?;
        let why = format!("{:.300}", redact(&self.run.secrets(), why.into()));
        Ok(Assessment {
            tree: newest.map(|record| record.checkpoint.tree).unwrap_or_default(),
            evidence: assessing.gathers_evidence.then(|| Evidence::unknown(&why)),
            opinion: assessing.reviewer.as_ref().map(|reviewer| reviewer.failure(&why)),
            ..Assessment::default()
        })
    }

    async fn assess(&self) -> Result<Assessed, Error> {
        let plan = &self.run.plan;
        let sides = Box::pin(self.store_files()).await?;
        let comparison = Box::pin(self.compare(&sides)).await?;
        let conditions = serde_json::to_vec(&(
            plan.work.all_checks(),
            &plan.recipe.settings,
            &comparison,
            &sides.last.tree,
        ))?;
        let mut assessment = Assessment {
            tree: sides.last.tree.clone(),
            commit: comparison.commit.clone(),
            base: comparison.base_commit.clone(),
            conditions: names::with_content_hash("", &conditions),
            ..Assessment::default()
        };
        let change = comparison.digest.clone();
        let mut objections = Vec::new();
        let mut fresh = FreshRun::default();
        if plan.work.assessing.gathers_evidence
            && let Some(gathered) = self.gather_evidence(&mut assessment, &sides.last, comparison).await?
        {
            let is_noticed = gathered.evidence.new_tests.holds == Some(true);
            assessment.evidence = Some(gathered.evidence);
            assessment.tests = check_runs::summaries(&gathered.fresh.findings);
            assessment.gaps = Box::pin(self.find_gaps(&gathered.fresh.findings, &sides)).await;
            if is_noticed && let Some(gaps) = &mut assessment.gaps {
                gaps.coverage =
                    gaps.coverage.take().map(stratavore_test_report::Coverage::for_noticed_change);
            }
            objections = gathered.objections;
            fresh = gathered.fresh;
        }
        if self.request.stage == Stage::BeforeChecks && !fresh.serves_as_checks {
            return Ok(Assessed { fresh, ..Assessed::default() });
        }
        if let Some(reviewer) = &plan.work.assessing.reviewer {
            assessment.opinion = Some(match change {
                _ if !objections.is_empty() => reviewer.failure("the checks fail in a fresh sandbox"),
                None => reviewer.failure("the task has changed nothing"),
                Some(change) => self.ask_reviewer(reviewer, sides, change).await?,
            });
        }
        Ok(Assessed { assessment: Some(assessment), objections, fresh })
    }

    /// `None` if the change was not tried.
    async fn find_gaps(&self, findings: &[Finding], sides: &Sides) -> Option<Gaps> {
        let mut changed = None;
        if gaps::has_coverage(findings) {
            let dir = self.run.session_dir.clone();
            let sides = sides.clone();
            let lines =
                self.run.sessions.run_tree_job(move || dir.owner.changed_lines(dir.vault_dir(), sides));
            changed = Some(lines.await.map_err(|error| error.to_string()));
        }
        (!findings.is_empty()).then(|| gaps::of(findings, changed, &self.run.plan.work.all_checks()))
    }

    async fn store_files(&self) -> Result<Sides, Error> {
        self.run.look().await?;
        self.run.save_checkpoint(CheckpointReason::Asked).await?;
        self.stored_sides().await
    }

    /// Has the warden try the base while the model works.
    async fn order_base(&self) -> Result<(), Error> {
        let run = Arc::clone(self.run);
        if run_blocking(move || Ok(StartLog::read(&run.session_dir, &run.plan).setup_failure))
            .await?
            .is_some()
        {
            return Ok(());
        }
        let sides = self.stored_sides().await?;
        let Comparison { base_tree, mut overlays, .. } = Box::pin(self.compare(&sides)).await?;
        let Some(overlay) = overlays.remove(&Variant::Base) else { return Ok(()) };
        self.place_order("base", Job::Base(base_tree, TreeSource::Variant(sides.last.into(), overlay)))
            .await
            .map(drop)
    }

    async fn stored_sides(&self) -> Result<Sides, Error> {
        let pair = self.run.with_journal(|_, journal| {
            Ok(journal.first_checkpoint.clone().zip(journal.permanent_checkpoint.clone()))
        });
        let (first, last) = pair.await?.ok_or_else(|| Error::Failed("the files are not stored".into()))?;
        let work = &self.run.plan.work;
        let tip = work.target.as_ref().map(|target| &target.tip).or(work.terms.first_commit.as_ref());
        let base_tip = tip.filter(|_| work.assesses_commit());
        Ok(Sides { first, last: last.checkpoint, base_tip: base_tip.cloned() })
    }

    async fn compare(&self, sides: &Sides) -> Result<Comparison, Error> {
        let attempt = || {
            let dir = self.run.session_dir.clone();
            let sides = sides.clone();
            let checks = self.run.plan.work.all_checks();
            self.run.sessions.run_tree_job(move || dir.owner.compare(dir.vault_dir(), sides, checks))
        };
        if let Ok(comparison) = attempt().await {
            return Ok(comparison);
        }
        self.run.import_checkpoint(sides.first.clone()).await?;
        attempt().await
    }

    /// Completes `assessment` and returns `None`, if that takes no trial.
    async fn gather_evidence(
        &self,
        assessment: &mut Assessment,
        last: &Checkpoint,
        comparison: Comparison,
    ) -> Result<Option<Gathered>, Error> {
        let plan = &self.run.plan;
        if !plan.work.has_check_commands() && !plan.work.needs_proof(&comparison.changed) {
            assessment.evidence = Some(Evidence::unknown(NO_CHECKS));
            return Ok(None);
        }
        let earlier = self.run.with_journal(|_, journal| Ok(journal.assessment.clone())).await?;
        let is_valid = |earlier: &Assessment| {
            earlier.conditions == assessment.conditions
                && earlier.evidence.as_ref().is_some_and(|evidence| evidence.change.holds == Some(true))
        };
        if let Some(earlier) = earlier.filter(is_valid) {
            assessment.evidence = earlier.evidence;
            assessment.tests = earlier.tests;
            assessment.gaps = earlier.gaps;
            return Ok(None);
        }
        let subject = Subject {
            stage: self.request.stage,
            policy: plan.work.policy(self.request.list_edits.clone(), Some(comparison.changed.clone())),
            scopes: plan.work.scopes(&comparison.changed),
            flaky: self.request.flaky.clone(),
            comparison,
            has_setup: plan.recipe.settings.setup.is_some(),
            withheld: last.left_out.iter().take(last.unsaved as usize).cloned().collect(),
        };
        self.order(&assessment.conditions, Job::Evidence(last.clone().into(), subject.into())).await.map(Some)
    }

    async fn ask_reviewer(
        &self,
        reviewer: &Reviewer,
        sides: Sides,
        change: String,
    ) -> Result<Opinion, Error> {
        let SessionRun { sessions, plan, .. } = &**self.run;
        let earlier = self.run.with_journal(|_, journal| Ok(journal.opinion.clone())).await?;
        if let Some(known) = earlier
            .filter(|known| known.change.as_ref() == Some(&change) && known.profile == reviewer.profile)
        {
            return Ok(known);
        }
        if let Some(problem) = &reviewer.problem {
            return Ok(reviewer.failure(problem));
        }
        if !sessions
            .meter
            .dir
            .route(&plan.runner)
            .is_some_and(|route| route.counts(super::proxy::provider(reviewer.kind)))
        {
            return Ok(reviewer
                .failure("the task has no key for the reviewer's model whose use its budget would count"));
        }
        let source = TreeSource::Review {
            sides: sides.into(),
            task: self.read_task().await?,
            trusted: plan.work.terms.settings_commit.clone(),
        };
        Ok(match self.order::<Result<Vec<String>, String>>(&change, Job::Review(source)).await? {
            Ok(findings) => {
                Opinion { profile: reviewer.profile.clone(), findings, problem: None, change: Some(change) }
            }
            Err(problem) => reviewer.failure(&problem),
        })
    }

    /// All that the session was asked, and nothing that it has said.
    async fn read_task(&self) -> Result<String, Error> {
        self.run
            .with_journal(|run, journal| {
                let mut requests = Vec::from_iter(run.plan.start.prompt());
                for part in
                    run.plan.parts.iter().chain([&Point { epoch: run.plan.epoch, offset: journal.length }])
                {
                    for_each_record(&run.session_dir, *part, |record| {
                        match record {
                            Record::Message(message)
                                if matches!(message.source, MessageSource::Sent | MessageSource::Typed) =>
                            {
                                requests.push(message.text)
                            }
                            // A fork has only the transcript of what came before it.
                            Record::Said { role, text }
                                if part.epoch == 0 && role == "person" && !is_feedback(&text) =>
                            {
                                requests.push(text)
                            }
                            _ => {}
                        }
                        Ok(())
                    })?;
                }
                requests.dedup();
                Ok(requests.join("\n\n"))
            })
            .await
    }

    /// Returns the file in which the result will be.
    async fn place_order(&self, key: &str, job: Job) -> Result<PathBuf, Error> {
        let order = Order {
            result_file: names::with_content_hash("result-", format!("{} {key}", self.request.id).as_bytes()),
            job,
        };
        let dir = self.dir.trials();
        let result_file = dir.join(&order.result_file);
        run_blocking(move || Ok(replace_private(&dir.join(ORDER_FILE), &serde_json::to_vec(&order)?)?))
            .await?;
        Ok(result_file)
    }

    /// Has the warden do `job`, unless it has done so for this request and this `key`.
    async fn order<T: DeserializeOwned>(&self, key: &str, job: Job) -> Result<T, Error> {
        let result_file = self.place_order(key, job).await?;
        let mut looked_at = std::time::Instant::now();
        loop {
            if looked_at.elapsed() > WITHDRAWAL_INTERVAL {
                looked_at = std::time::Instant::now();
                if self.is_withdrawn().await {
                    tokio::fs::write(trials::withdrawal_of(&result_file), "").await.ok();
                    return Err(Error::Failed("the request is withdrawn".into()));
                }
            }
            self.ended
                .run_until_cancelled(tokio::time::sleep(POLL_INTERVAL / 2))
                .await
                .ok_or(Error::RunnerEnded)?;
            // The signal that stops a runner ends its trials too, which says nothing about the files.
            if let Ok(json) = tokio::fs::read_to_string(&result_file).await
                && self.run.is_running()
            {
                return Ok(serde_json::from_str(&redact(&self.run.secrets(), json))?);
            }
        }
    }
}
