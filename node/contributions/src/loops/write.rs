//! Writes to the forge, one thing at a time (rule G3). Before it creates something it looks for the marker, and commits a claim. So a
//! deposed leader cannot write, and its successor knows how long a write of its may still be under way.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use data_encoding::BASE64;
use stratavore_forge::{CiState, Error, ThreadId, Update, Upload};
use stratavore_journal::publishing::image_extension;

use super::{Cluster, Failure, Project, Result, Retries};
use crate::ci::{CiReading, Class};
use crate::contribution::Contribution;
use crate::marker::{self, Memo, digest, marker, splice};
use crate::outbox::{BEGIN_MS, Comment, DESCRIPTION, HOLD_MS, Placement, Receipt, Screenshot, Write};

const FAILURES_MAX: u32 = 3;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct WriteLoop {
    retries: Retries,
    /// By contribution, the revision that had nothing to write.
    done: BTreeMap<String, u64>,
    /// By contribution, how often a write has failed although the forge answers otherwise.
    failures: BTreeMap<String, u32>,
}

impl WriteLoop {
    /// Gitea answers with status 500 to some things that it will never do, such as a comment on a file that is gone. Those must not
    /// hold up all later writes.
    async fn limit_attempts(
        &mut self,
        project: &Project<'_, impl Cluster>,
        id: &str,
        write: &Write,
        result: Result<Receipt>,
    ) -> Result<Receipt> {
        match result {
            Err(Failure::Forge(Error::Failed(why))) if write.has_fallback() && is_usable(project).await => {
                let failures = self.failures.remove(id).unwrap_or(0) + 1;
                if failures >= FAILURES_MAX {
                    return Err(Error::Refused(why).into());
                }
                self.failures.insert(id.into(), failures);
                Err(Error::Failed(why).into())
            }
            result => result.inspect(|_| _ = self.failures.remove(id)),
        }
    }

    /// Each contribution gets one write, so that none waits for all of another's.
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let (cluster, done) = (project.cluster, std::mem::take(&mut self.done));
        for listed in cluster.contributions() {
            let Some(contribution) = cluster
                .contribution(&listed.id)
                .filter(|contribution| self.retries.is_due(&contribution.id, cluster.now_ms()))
            else {
                continue;
            };
            let is_done = done.get(&contribution.id) == Some(&contribution.revision);
            let Some(write) = (!is_done).then(|| contribution.next_write(&project.setting)).flatten() else {
                self.done.insert(contribution.id.clone(), contribution.revision);
                continue;
            };
            let result = Box::pin(perform(project, &contribution, &write)).await;
            let result = match self.limit_attempts(project, &contribution.id, &write, result).await {
                Ok(receipt) => {
                    project
                        .update(&contribution.id, |row| {
                            row.wrote(&write, &receipt, &project.setting, cluster.now_ms())
                        })
                        .await
                }
                // A login that has lost the repository is told that everything is gone.
                Err(Failure::Forge(error @ (Error::Gone(_) | Error::Refused(_))))
                    if is_usable(project).await =>
                {
                    let (reason, is_gone) = (error.to_string(), matches!(error, Error::Gone(_)));
                    project
                        .update(&contribution.id, |row| {
                            row.write_refused(&write, &reason, is_gone, &project.setting, cluster.now_ms())
                        })
                        .await
                }
                Err(failure) => Err(failure),
            };
            self.retries.note(&contribution.id, result.is_ok(), cluster.now_ms());
            if let Err(failure) = result {
                project.show_problem(&contribution.id, &failure).await;
            }
        }
    }
}

async fn is_usable(project: &Project<'_, impl Cluster>) -> bool {
    project.forge.access().await.is_ok_and(|access| access.lacks.is_empty())
}

async fn perform(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
) -> Result<Receipt> {
    let Some(key) = write.key() else { return send(project, contribution, write).await };
    // Before the search, since an attempt may arrive between the two.
    let is_unsettled = contribution.notes.outbox.is_unsettled(project.cluster.now_ms());
    if let Some(receipt) = find(project, contribution, write).await? {
        return Ok(receipt);
    }
    if is_unsettled {
        return Err(Failure::Transient("waits to see whether the forge has taken an earlier write".into()));
    }
    let claimed_at = project.cluster.now_ms();
    project.update(&contribution.id, |row| row.notes.outbox.claim(key, claimed_at)).await?;
    let result = match project.cluster.now_ms().abs_diff(claimed_at) < BEGIN_MS {
        true => send_while_claimed(project, contribution, write, key, claimed_at).await,
        false => Err(Failure::Transient("the cluster is slow".into())),
    };
    let is_over = match &result {
        Err(
            Failure::Transient(_) | Failure::Forge(Error::Login(_) | Error::Limited { .. } | Error::Busy),
        ) => true,
        // The forge itself has answered, so the next search finds whatever it has stored.
        Err(Failure::Forge(Error::Failed(_))) => write.has_fallback(),
        _ => false,
    };
    if is_over {
        project.update(&contribution.id, |row| row.notes.outbox.release(Some(key))).await?;
    }
    result
}

/// Renews the claim for as long as the forge takes, and gives the write up if it cannot.
async fn send_while_claimed(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
    key: &str,
    claimed_at: u64,
) -> Result<Receipt> {
    let (cluster, claimed_at) = (project.cluster, AtomicU64::new(claimed_at));
    let mut renewals = Box::pin(async {
        loop {
            cluster.pause(RENEWAL_INTERVAL).await;
            let now_ms = cluster.now_ms();
            if project.update(&contribution.id, |row| row.notes.outbox.claim(key, now_ms)).await.is_ok() {
                claimed_at.store(now_ms, Ordering::Relaxed);
            }
        }
    });
    let mut sending = Box::pin(send(project, contribution, write));
    std::future::poll_fn(|context| {
        if cluster.now_ms().abs_diff(claimed_at.load(Ordering::Relaxed)) >= HOLD_MS {
            // The write may have happened, so its claim stays.
            return Poll::Ready(Err(Error::Unavailable(
                "the cluster is too slow to wait for the forge".into(),
            )
            .into()));
        }
        let sent = sending.as_mut().poll(context);
        if sent.is_pending() && renewals.as_mut().poll(context).is_ready() {
            unreachable!("the renewals never end");
        }
        sent
    })
    .await
}

async fn find(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
) -> Result<Option<Receipt>> {
    let (forge, record) = (project.forge, &project.setting.forge);
    if let Write::Comment(comment) = write {
        let (thread, marker) = (forge.thread(comment.thread).await?, marker(&contribution.id, &comment.key));
        return Ok(marker::find(&thread, record, &marker).map(|event| Receipt {
            id: event.id,
            was_there: true,
            ..Receipt::default()
        }));
    }
    // The client itself finds an image by its name.
    if matches!(write, Write::Upload(..)) {
        return Ok(None);
    }
    // The poll has read every pull request before the cursor, and has given this contribution its own.
    let since = record.cursor.cast_signed();
    for number in forge.pull_requests_from(&contribution.status.branch, since).await? {
        let thread = forge.thread(ThreadId::pull_request(number)).await?;
        if Memo::of_description(&thread, record).is_some_and(|memo| memo.id == contribution.id) {
            return Ok(Some(Receipt { id: number, url: thread.url, was_there: true, ..Receipt::default() }));
        }
    }
    Ok(None)
}

async fn send(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
) -> Result<Receipt> {
    let forge = project.forge;
    let number = contribution.status.number;
    let mut receipt = Receipt::default();
    match write {
        Write::Comment(Comment { thread, text, placement, .. }) => match placement {
            Placement::Thread => receipt.id = forge.comment(*thread, text).await?,
            Placement::Review { commit, comments } => {
                forge.review(thread.number, commit, text, comments).await?
            }
            Placement::Reply(id) => {
                let read = forge.thread(*thread).await?;
                let first = read.line_comments().find(|(_, comment)| comment.review_thread == *id);
                let (_, first) =
                    first.ok_or_else(|| Error::Gone("the review thread does not exist".into()))?;
                forge.reply(thread.number, first, text).await?;
            }
        },
        Write::EditComment(Comment { thread, key, text, .. }) => {
            let marker = marker(&contribution.id, key);
            let found = marker::find(&forge.thread(*thread).await?, &project.setting.forge, &marker)
                .map(|event| event.id);
            let id = found.ok_or_else(|| Error::Gone("the comment does not exist".into()))?;
            forge.edit_comment(*thread, id, &format!("{text}\n\n{marker}")).await?;
        }
        Write::Open(new) => (receipt.id, receipt.url) = forge.open_pull_request(new).await?,
        Write::EditStatus { thread, id, text } => forge.edit_comment(*thread, *id, text).await?,
        Write::EditDescription { text, .. } => {
            let present = forge.thread(ThreadId::pull_request(number)).await?.body;
            let begin = marker(&contribution.id, DESCRIPTION);
            receipt.is_overruled = marker::is_edited(&present, &begin);
            let spliced = splice(&present, &begin, text);
            receipt.lacks_footer = !marker::has_footer_of(&spliced, text);
            forge.edit_description(number, &spliced).await?;
        }
        Write::EditTitle(title) => {
            let present = forge.thread(ThreadId::pull_request(number)).await?.title;
            if present != *title {
                receipt.is_overruled = !contribution.has_written_title(&present);
                if !receipt.is_overruled {
                    forge.edit_title(number, title).await?;
                }
            }
        }
        Write::Update(update @ Update::Rerun { run }) => {
            // An earlier attempt may have started it.
            let jobs = forge.ci_jobs(&contribution.notes.head.commit).await?;
            let states = Vec::from_iter(jobs.iter().filter(|job| job.run == Some(*run)).map(|job| job.state));
            if !states.contains(&CiState::Running)
                && states.iter().any(|state| !matches!(state, CiState::Passed | CiState::Skipped))
            {
                forge.update(update).await?;
            }
        }
        Write::Update(update) => forge.update(update).await?,
        Write::Upload(thread, image) => {
            receipt.upload = Some(upload(project, contribution, *thread, image).await?)
        }
        Write::MarkReady | Write::Lift { starts_ci: false } => forge.mark_ready(number).await?,
        Write::Lift { starts_ci: true } => {
            forge.mark_ready(number).await?;
            receipt.ci_refusal = start_ci(project, contribution).await?;
        }
        Write::MarkDraft => forge.mark_draft(number, &contribution.status.base).await?,
        Write::Seal => {}
    }
    Ok(receipt)
}

/// Returns why the forge refuses, if it does.
async fn start_ci(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
) -> Result<Option<String>> {
    let jobs = project.forge.ci_jobs(&contribution.notes.head.commit).await?;
    // An earlier attempt may have started it.
    if CiReading::new(jobs, &[], &project.setting.forge.rules).has(Class::Running) {
        return Ok(None);
    }
    match project.forge.start_ci(contribution.status.number).await {
        Ok(()) => Ok(None),
        Err(Error::Refused(why)) => Ok(Some(why)),
        Err(error) => Err(error.into()),
    }
}

async fn upload(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    thread: ThreadId,
    wanted: &Screenshot,
) -> Result<Upload> {
    let image = project
        .cluster
        .images(contribution)
        .await?
        .into_iter()
        .find(|image| digest(&image.base64) == wanted.id);
    let content = image.and_then(|image| BASE64.decode(image.base64.as_bytes()).ok()).unwrap_or_default();
    let extension =
        image_extension(&content).ok_or_else(|| Error::Refused("the session has no such image".into()))?;
    Ok(project.forge.upload(thread, &format!("{}-{}.{extension}", wanted.name, wanted.id), &content).await?)
}
