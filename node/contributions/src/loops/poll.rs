//! Reads the forge (rule G7). One list says which threads have changed. CI changes no thread, so young heads are asked about often,
//! and the others in turn, at a fixed rate.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_forge::{Error, StatusState, Thread, ThreadId, Time};
use stratavore_model::command::RecordPoll;

use super::ci::test;
use super::{Cluster, Failure, Project, Result, blockers};
use crate::ci::{CiReading, Class};
use crate::contribution::Contribution;
use crate::events::{EventReader, trust};
use crate::statuses::{APPROVAL_STATUS, approval_status};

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

#[derive(Debug, Default)]
pub struct PollLoop {
    /// By thread, the change that has been read for good.
    read: BTreeMap<ThreadId, Time>,
    /// By contribution, the time of its head and when CI was asked about that.
    tested: BTreeMap<String, (u64, u64)>,
    quiet_at_ms: u64,
    /// The blocked issue that was read again last, and when.
    blocked: (u64, u64),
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
            Ok(threads) => {
                threads.and(self.watch_ci(project).await).and(Box::pin(self.watch_blocked(project)).await)
            }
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
                cursor,
                problem: Some(problem),
                is_alarm,
                ..RecordPoll::new(forge.project.clone())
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
        changes.threads.sort_unstable_by_key(|(id, at)| (*at, *id));
        let (mut result, mut rights) = (Ok(()), BTreeMap::new());
        for &(id, at) in &changes.threads {
            if self.read.get(&id) != Some(&at) {
                match Box::pin(self.read_thread(project, id, &mut rights)).await {
                    Ok(()) => self.read.extend((changes.now >= at + BLUR_S).then_some((id, at))),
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
        id: ThreadId,
        rights: &mut BTreeMap<String, bool>,
    ) -> Result<()> {
        let thread = match project.forge.thread(id).await {
            Err(Error::Gone(_)) => return Ok(()),
            thread => thread?,
        };
        // A comment may be newer than the round, and rely on a link or a rule that was set just before it.
        let mut project = project.with_newest_setting()?;
        // What follows the end of one contribution begins another.
        for _ in 0..if thread.is_open() { 1 } else { 2 } {
            if begin_reading(&project, &thread, rights).await?.begins_work()
                && project.follow_default_branch().await?
            {
                project = project.with_newest_setting()?;
            }
            let project = &project;
            let mut reader = begin_reading(project, &thread, rights).await?;
            if let Some(id) = reader.contribution_id() {
                reader.trust.ask_about(project.forge, trust::speakers(&thread)).await?;
                Box::pin(look_up(project, &thread, &mut reader)).await?;
                Box::pin(blockers::look_up(project, &thread, &mut reader)).await?;
                // Whoever comments may have started CI again.
                self.tested.insert(id.clone(), (0, 0));
                project
                    .update(&id, |contribution| reader.apply(contribution, project.cluster.now_ms()))
                    .await?;
            }
            if project.setting.forge.rules.wants_second_approval
                && !reader.is_own
                && !reader.trust.is_self(&thread.author.login)
            {
                waive_approval(project, &thread).await?;
            }
            *rights = reader.trust.rights;
        }
        Box::pin(blockers::release(&project, &thread)).await?;
        for row in project.cluster.contributions() {
            if row.may_be_carried_by(&thread) {
                project.update(&row.id, Contribution::doubt_arrival).await?;
            }
        }
        Ok(())
    }

    /// A dependency can be removed, or closed in another repository, without a change of the issue. So those are read in turn.
    async fn watch_blocked(&mut self, project: &Project<'_, impl Cluster>) -> Result<()> {
        let ((last, at_ms), now_ms) = (self.blocked, project.cluster.now_ms());
        if now_ms.abs_diff(at_ms) < QUIET_MS {
            return Ok(());
        }
        let rows = project.cluster.contributions();
        let blocked = rows.iter().filter(|row| row.is_blocked()).filter_map(|row| row.origin());
        let next = blocked.min_by_key(|id| (id.number <= last, id.number));
        self.blocked = (next.map_or(0, |id| id.number), now_ms);
        let Some(id) = next else { return Ok(()) };
        Box::pin(self.read_thread(project, id, &mut BTreeMap::new())).await
    }

    fn is_watched(&self, contribution: &Contribution, now_ms: u64) -> bool {
        let head = &contribution.notes.head;
        let (age, is_decided) = (now_ms.saturating_sub(head.since_ms), head.ci.is_decided());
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
        let mut result = Ok(());
        if now_ms.abs_diff(self.quiet_at_ms) >= QUIET_MS {
            self.quiet_at_ms = now_ms;
            if let Some(next) = quiet
                .into_iter()
                .min_by_key(|contribution| self.tested.get(&contribution.id).map(|(_, at_ms)| *at_ms))
            {
                // No forge promises that each review shows in the list of changes.
                let read = Box::pin(self.read_thread(
                    project,
                    ThreadId::pull_request(next.status.number),
                    &mut BTreeMap::new(),
                ))
                .await;
                result = read.map_err(|failure| Failure::Transient(failure.to_string()));
                due.push(next);
            }
        }
        for contribution in due {
            match Box::pin(test(project, contribution)).await {
                Ok(()) => {
                    _ = self
                        .tested
                        .insert(contribution.id.clone(), (contribution.notes.head.since_ms, now_ms))
                }
                Err(
                    failure @ Failure::Forge(
                        Error::Unavailable(_) | Error::Failed(_) | Error::Login(_) | Error::Limited { .. },
                    ),
                ) => {
                    return Err(failure);
                }
                Err(failure) => result = Err(Failure::Transient(failure.to_string())),
            }
        }
        result
    }
}

/// Finds out who of the thread's requesters may steer. `rights` has the answers so far, by login.
async fn begin_reading<'a>(
    project: &'a Project<'_, impl Cluster>,
    thread: &'a Thread,
    rights: &mut BTreeMap<String, bool>,
) -> Result<EventReader<'a>> {
    let mut reader = EventReader::new(thread, &project.setting, &project.cluster.contributions());
    reader.trust.rights.clone_from(rights);
    // A reader's request costs one question, and no more.
    let requesters = reader.requesters();
    reader.trust.ask_about(project.forge, requesters.iter().collect()).await?;
    rights.clone_from(&reader.trust.rights);
    Ok(reader)
}

async fn look_up(
    project: &Project<'_, impl Cluster>,
    thread: &Thread,
    reader: &mut EventReader<'_>,
) -> Result<()> {
    let Project { forge, cluster, setting } = project;
    if let Some(time) = reader.frozen_at() {
        reader.found.is_edited = forge.may_be_edited_after(thread.id, time).await?;
    }
    if reader.begins_work() {
        let base = reader.base();
        reader.found.is_base_missing = base != setting.base_branch
            && match forge.branch_head(&base).await {
                Err(Error::Gone(_)) => true,
                found => found.map(|_| false)?,
            };
        if thread.is_open() && thread.pull_request.is_none() {
            reader.found.duplicates = forge.closing_pull_requests(thread.id.number).await?;
        }
        // A person's own session stays theirs.
        reader.previous.take_if(|row| {
            !cluster
                .facts(row)
                .session
                .is_some_and(|session| session.is_guarded && session.has_model && !session.is_live)
        });
    }
    let is_asked = !reader.is_own && thread.is_open() && reader.admitted().next().is_some();
    if let Some(theirs) = thread.pull_request.as_ref().filter(|theirs| is_asked && !theirs.is_from_fork) {
        let reading = CiReading::new(forge.ci_jobs(&theirs.head).await?, &[], &setting.forge.rules);
        reader.found.failing_jobs = reading.with(Class::Failing).cloned().collect();
    }
    let Some(row) = reader.row.clone() else { return Ok(()) };
    for (comment, person, act) in reader.acts() {
        match cluster.act_as(&person, &row, act).await {
            Err(Failure::Refused(why)) => drop(reader.found.refusals.insert(comment, why)),
            done => done?,
        }
    }
    Ok(())
}

/// A repository that requires the status requires it of people's pull requests too.
async fn waive_approval(project: &Project<'_, impl Cluster>, thread: &Thread) -> Result<()> {
    let Some(theirs) = thread.pull_request.as_ref().filter(|_| thread.is_open()) else { return Ok(()) };
    // A status belongs to the commit, so a second pull request with that would waive it for the first.
    if project.cluster.contributions().iter().any(|row| row.is_open() && row.notes.head.commit == theirs.head)
    {
        return Ok(());
    }
    let waive = async {
        if project.forge.ci_jobs(&theirs.head).await?.iter().any(|job| job.key.name == APPROVAL_STATUS) {
            return Ok(());
        }
        project
            .forge
            .update(&approval_status(
                &theirs.head,
                StatusState::Success,
                "Not needed, since a person has opened this",
            ))
            .await
    };
    match waive.await {
        // `forge connect` and the cluster's own pull requests report a missing permission.
        Err(Error::Gone(_) | Error::Refused(_)) => Ok(()),
        result => Ok(result?),
    }
}
