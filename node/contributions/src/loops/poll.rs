//! Reads the forge (rule G7). One list says which threads have changed. CI changes no thread, so young heads are asked about often,
//! and the others in turn, at a fixed rate.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_forge::{CiRun, CiState, Error, Time};
use stratavore_model::command::RecordPoll;

use super::{Cluster, Failure, Project, Result};
use crate::contribution::Contribution;
use crate::event_reader::EventReader;
use crate::results::{CiResult, fails_on_base};

/// Times are whole seconds, so a thread can change again without a sign until this long after its last change.
const BLUR_S: Time = 2;
/// A change may show in the list this much later than it happened.
const OVERLAP_S: Time = 120;
const ALARM_MS: u64 = 10 * 60_000;
/// How long a head is watched with and without a result. A further job can begin after the others have passed.
const WATCH_DECIDED_MS: u64 = 15 * 60_000;
const WATCH_UNDECIDED_MS: u64 = 6 * 3_600_000;
/// One of the other heads is asked about this often.
const QUIET_MS: u64 = 5 * 60_000;
const LOGS_MAX: usize = 5;
const LOG_BYTES_MAX: usize = 8 << 10;

#[derive(Debug, Default)]
pub struct PollLoop {
    /// By thread, the change that has been read for good.
    read: BTreeMap<u64, Time>,
    /// By contribution, the time of its head and when CI was asked about that.
    tested: BTreeMap<String, (u64, u64)>,
    quiet_at_ms: u64,
    has_failed: bool,
    has_caught_up: bool,
}

impl PollLoop {
    /// Whether the markers have been read once. After a restore, the other loops would repeat things before that.
    #[must_use]
    pub const fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let forge = &project.setting.forge;
        let mut cursor = forge.cursor.cast_signed();
        let result = match self.read_changes(project, &mut cursor).await {
            Ok(threads) => threads.and(self.watch_ci(project).await),
            Err(failure) => Err(failure),
        };
        let is_login = matches!(result, Err(Failure::Forge(Error::Login(_) | Error::Gone(_))));
        let had_failed =
            std::mem::replace(&mut self.has_failed, result.is_err()) || !forge.problem.is_empty();
        // One failure is not worth a word.
        let problem = result
            .err()
            .filter(|_| had_failed || is_login)
            .map(|failure| failure.to_string())
            .unwrap_or_default();
        let is_overdue =
            !forge.problem.is_empty() && project.cluster.now_ms() >= forge.failing_since.0 + ALARM_MS;
        let (is_alarm, cursor) =
            (!problem.is_empty() && (is_login || is_overdue || forge.is_alarm), cursor.cast_unsigned());
        if (cursor, &problem, is_alarm) != (forge.cursor, &forge.problem, forge.is_alarm) {
            let poll = RecordPoll {
                project: forge.project.clone(),
                cursor,
                problem: Some(problem),
                is_alarm,
                is_poke: false,
            };
            // The next round finds the same difference.
            project.cluster.record(poll).await.ok();
        }
    }

    /// The inner failure is that of a single thread, which holds back the cursor but not the others.
    async fn read_changes(
        &mut self,
        project: &Project<'_, impl Cluster>,
        cursor: &mut Time,
    ) -> Result<Result<()>> {
        let mut changes = project.forge.changes(*cursor).await?;
        changes.threads.sort_unstable_by_key(|(number, at)| (*at, *number));
        let (mut result, mut rights) = (Ok(()), BTreeMap::new());
        for &(number, at) in &changes.threads {
            if self.read.get(&number) != Some(&at) {
                match Box::pin(self.read_thread(project, number, &mut rights)).await {
                    Ok(()) => self.read.extend((changes.now >= at + BLUR_S).then_some((number, at))),
                    Err(failure @ Failure::Forge(Error::Login(_) | Error::Limited { .. })) => {
                        return Err(failure);
                    }
                    Err(failure) => result = Err(failure),
                }
            }
        }
        // An unread thread can have events from long before its last change, so all must have been read. The cursor moves only
        // with a change, so that a quiet forge is asked the same question and answers it for free.
        let passed = changes.threads.iter().filter(|(_, at)| result.is_ok() && at + OVERLAP_S < changes.now);
        *cursor = passed.map(|(_, at)| at + 1).fold(*cursor, Time::max);
        self.read.retain(|_, at| at >= cursor);
        // A thread that fails every time must not stop all others.
        self.has_caught_up |= result.is_ok() || self.has_failed;
        Ok(result)
    }

    async fn read_thread(
        &mut self,
        project: &Project<'_, impl Cluster>,
        number: u64,
        rights: &mut BTreeMap<String, bool>,
    ) -> Result<()> {
        let thread = match project.forge.thread(number).await {
            Err(Error::Gone(_)) => return Ok(()),
            thread => thread?,
        };
        let mut reader = EventReader::new(&thread, &project.setting, &project.cluster.contributions());
        // Who else matters is known only once a writer has asked.
        for _ in 0..2 {
            for login in reader.logins() {
                if !rights.contains_key(&login) {
                    rights.insert(login.clone(), project.forge.may_write(&login).await?);
                }
                reader.writers.extend(rights[&login].then_some(login));
            }
        }
        if let Some(time) = reader.frozen_at() {
            reader.is_edited = project.forge.may_be_edited_after(number, time).await?;
        }
        let Some(id) = reader.contribution_id() else { return Ok(()) };
        // Whoever comments may have started CI again.
        self.tested.insert(id.clone(), (0, 0));
        project.update(&id, |contribution| reader.apply(contribution, project.cluster.now_ms())).await
    }

    fn is_watched(&self, contribution: &Contribution, now_ms: u64) -> bool {
        let head = &contribution.notes.head;
        let (age, is_decided) = (now_ms.saturating_sub(head.since_ms), head.is_green || head.is_red);
        let is_young = age < if is_decided { WATCH_DECIDED_MS } else { WATCH_UNDECIDED_MS };
        match self.tested.get(&contribution.id) {
            None => is_young || !is_decided,
            Some((since_ms, at_ms)) => {
                *since_ms != head.since_ms || (is_young && now_ms.abs_diff(*at_ms) >= age / 10)
            }
        }
    }

    async fn watch_ci(&mut self, project: &Project<'_, impl Cluster>) -> Result<()> {
        let (mut contributions, now_ms) = (project.cluster.contributions(), project.cluster.now_ms());
        contributions.retain(|contribution| {
            contribution.is_open()
                && contribution.status.number > 0
                && !contribution.notes.head.commit.is_empty()
        });
        let ids = BTreeSet::from_iter(contributions.iter().map(|contribution| &contribution.id));
        self.tested.retain(|id, _| ids.contains(id));
        let (mut due, quiet): (Vec<_>, Vec<_>) =
            contributions.iter().partition(|contribution| self.is_watched(contribution, now_ms));
        if now_ms.abs_diff(self.quiet_at_ms) >= QUIET_MS {
            self.quiet_at_ms = now_ms;
            due.extend(
                quiet
                    .into_iter()
                    .min_by_key(|contribution| self.tested.get(&contribution.id).map(|(_, at_ms)| *at_ms)),
            );
        }
        let mut result = Ok(());
        for contribution in due {
            match Box::pin(test(project, contribution)).await {
                Ok(()) => {
                    _ = self
                        .tested
                        .insert(contribution.id.clone(), (contribution.notes.head.since_ms, now_ms))
                }
                Err(
                    failure @ Failure::Forge(Error::Unavailable(_) | Error::Login(_) | Error::Limited { .. }),
                ) => {
                    return Err(failure);
                }
                Err(failure) => result = Err(Failure::Transient(failure.to_string())),
            }
        }
        result
    }
}

async fn test(project: &Project<'_, impl Cluster>, contribution: &Contribution) -> Result<()> {
    let (commit, now_ms) = (&contribution.notes.head.commit, project.cluster.now_ms());
    let mut result = CiResult { runs: project.forge.ci_runs(commit).await?, own_failures: None };
    if contribution.acts_on(&result.runs, now_ms) {
        result.own_failures = Some(own_failures(project, &contribution.status.base, &result.runs).await?);
    }
    project
        .update(&contribution.id, |contribution| {
            contribution.tested(commit, &result, &project.setting, now_ms)
        })
        .await
}

async fn own_failures(
    project: &Project<'_, impl Cluster>,
    base: &str,
    runs: &[CiRun],
) -> Result<Vec<(CiRun, String)>> {
    let base = project.forge.ci_runs(&project.forge.branch_head(base).await?).await?;
    let mut failures = Vec::new();
    for run in runs {
        if run.state != CiState::Failed || fails_on_base(run, &base) {
            continue;
        }
        let log = match run.job {
            None => String::new(),
            Some(_) if failures.len() >= LOGS_MAX => {
                "(its log is left out, since so many jobs have failed)".into()
            }
            Some(job) => project
                .forge
                .log_end(job, LOG_BYTES_MAX)
                .await
                .unwrap_or_else(|error| format!("(its log cannot be read: {error})")),
        };
        failures.push((run.clone(), log));
    }
    Ok(failures)
}
