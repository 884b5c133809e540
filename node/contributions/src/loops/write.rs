//! Writes to the forge, one thing at a time (rule G3). Before it creates something it looks for the marker, and commits a claim. So a
//! deposed leader cannot write, and its successor knows how long a write of its may still be under way.

use std::collections::BTreeMap;

use stratavore_forge::Error;

use super::{Cluster, Failure, Project, Result, Retries};
use crate::contribution::Contribution;
use crate::marker::{Memo, marker, own_comments, splice};
use crate::outbox::{BEGIN_MS, DESCRIPTION, Receipt, Write};

#[derive(Debug, Default)]
pub struct WriteLoop {
    retries: Retries,
    /// By contribution, the revision that had nothing to write.
    done: BTreeMap<String, u64>,
}

impl WriteLoop {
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
            let result = match Box::pin(perform(project, &contribution, &write)).await {
                Ok(receipt) => {
                    project
                        .update(&contribution.id, |row| row.wrote(&write, &receipt, cluster.now_ms()))
                        .await
                }
                // A login that has lost the repository is told that everything is gone.
                Err(Failure::Forge(error @ (Error::Gone(_) | Error::Refused(_))))
                    if is_usable(project).await =>
                {
                    let (reason, is_gone) = (error.to_string(), matches!(error, Error::Gone(_)));
                    project
                        .update(&contribution.id, |row| {
                            row.write_refused(&write, &reason, is_gone, cluster.now_ms())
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
    let Some(key) = write.key() else { return Ok(send(project, contribution, write).await?) };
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
        true => send(project, contribution, write).await.map_err(Failure::Forge),
        false => Err(Failure::Transient("the cluster is slow".into())),
    };
    if matches!(result, Err(Failure::Transient(_) | Failure::Forge(Error::Login(_) | Error::Limited { .. })))
    {
        project.update(&contribution.id, |row| row.notes.outbox.release(Some(key))).await?;
    }
    result
}

async fn find(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
) -> Result<Option<Receipt>> {
    let (forge, record) = (project.forge, &project.setting.forge);
    if let Write::Comment(comment) = write {
        let (thread, marker) = (forge.thread(comment.thread).await?, marker(&contribution.id, &comment.key));
        let found = own_comments(&thread, record).find(|(_, text)| text.contains(&marker));
        return Ok(found.map(|(id, _)| Receipt { id, url: String::new(), was_there: true }));
    }
    // The poll has read every pull request before the cursor, and has given this contribution its own.
    let since = record.cursor.cast_signed();
    for number in forge.pulls_from(&contribution.status.branch, since).await? {
        let thread = forge.thread(number).await?;
        if Memo::of_description(&thread, record).is_some_and(|memo| memo.id == contribution.id) {
            return Ok(Some(Receipt { id: number, url: thread.url, was_there: true }));
        }
    }
    Ok(None)
}

async fn send(
    project: &Project<'_, impl Cluster>,
    contribution: &Contribution,
    write: &Write,
) -> stratavore_forge::Result<Receipt> {
    let (forge, number, mut receipt) = (project.forge, contribution.status.number, Receipt::default());
    match write {
        Write::Comment(comment) => receipt.id = forge.comment(comment.thread, &comment.text).await?,
        Write::Open(new) => (receipt.id, receipt.url) = forge.open_pull(new).await?,
        Write::EditStatus { id, text } => forge.edit_comment(*id, text).await?,
        Write::EditDescription(own) => {
            let description =
                splice(&forge.thread(number).await?.body, &marker(&contribution.id, DESCRIPTION), own);
            forge.edit_description(number, &description).await?;
        }
        Write::MarkReady => forge.mark_ready(number).await?,
        Write::Seal => {}
    }
    Ok(receipt)
}
