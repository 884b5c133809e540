//! What the cluster assumes when one pull request builds on another.

use stratavore_forge::{Error, NewPullRequest, Result, ThreadId, Update};

use super::{Report, Scratch};

/// `parent` is the branch of an open pull request, and `head` its commit.
pub(super) async fn check(scratch: &Scratch, parent: &str, head: &str, report: &mut Report) -> Result<()> {
    let (client, target) = (&*scratch.client, &scratch.access.default_branch);
    let new = NewPullRequest {
        branch: format!("{parent}-child"),
        base: parent.into(),
        title: "A check of stacks".into(),
        body: "Second.".into(),
    };
    let commit = scratch.tree.commit(head, &[(&new.branch, "child\n")])?;
    scratch.tree.push(&commit, &new.branch)?;
    let (number, page) = client.open_pull_request(&new).await?;
    report.pages.push(page);
    let read = async || {
        Ok::<_, Error>(client.thread(ThreadId::pull_request(number)).await?.pull_request.unwrap_or_default())
    };
    report.expect("a pull request goes into the branch of another", read().await, |pull| pull.base == parent);

    let retarget = Update::Retarget { number, base: target.clone() };
    report.expect("the login changes its base", client.update(&retarget).await, |()| true);
    report.expect("doing that again does no harm", client.update(&retarget).await, |()| true);
    report.expect("it shows the new base, and keeps its commit", read().await, |pull| {
        pull.base == *target && pull.head == commit
    });
    let missing = client.branch_head(&format!("{parent}-missing")).await;
    report.expect("a branch that does not exist is gone", Ok(missing), |found| {
        matches!(found, Err(Error::Gone(_)))
    });
    Ok(())
}
