//! What the cluster assumes when one pull request builds on another.

use std::time::Duration;

use stratavore_forge::{Blocker, Error, Kind, NewPullRequest, Result, ThreadId, Update};

use super::{LOOKS, Report, Scratch};

/// Repeats `attempt` until its result `holds`, since a forge may take a few seconds. Returns the last result.
async fn patiently<T>(attempt: impl AsyncFn() -> Result<T>, holds: impl Fn(&T) -> bool) -> Result<T> {
    let mut result = attempt().await;
    for _ in 0..LOOKS {
        if result.as_ref().is_ok_and(&holds) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        result = attempt().await;
    }
    result
}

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

/// Opens a pull request that is no draft. Returns its number, its page and its commit.
async fn open_on(scratch: &Scratch, branch: &str, base: &str, tip: &str) -> Result<(u64, String, String)> {
    let commit = scratch.tree.commit(tip, &[(branch, "work\n")])?;
    scratch.tree.push(&commit, branch)?;
    let (number, page) = scratch.client.open_pull_request(&request(branch, base)).await?;
    scratch.client.mark_ready(number).await?;
    Ok((number, page, commit))
}

fn request(branch: &str, base: &str) -> NewPullRequest {
    NewPullRequest {
        branch: branch.into(),
        base: base.into(),
        title: "A check of merges".into(),
        body: "Third.".into(),
    }
}

/// Merges the lower of two pull requests into a branch that plays the target, and deletes its branch.
pub(super) async fn merged_parent(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let (client, tree) = (&*scratch.client, &scratch.tree);
    let [target, lower, upper] = ["target", "lower", "upper"].map(|end| format!("{}-{end}", scratch.name));
    tree.push(&tree.base, &target)?;
    let (parent, parent_page, head) = open_on(scratch, &lower, &target, &tree.base).await?;
    let (child, child_page, _) = open_on(scratch, &upper, &lower, &head).await?;
    let merging = client.branch_rules(&target).await?.merging;
    let methods = [("squash", merging.by_squash), ("merge", merging.by_merge_commit)];
    let method = methods.iter().find(|(_, is)| *is == Some(true)).map_or("rebase", |(name, _)| name);
    if let Err(error) = patiently(async || scratch.person.merge(parent, method).await, |()| true).await {
        report.pages.extend([parent_page, child_page]);
        report.skip(
            "what follows the merge of a pull request in a stack",
            &format!("the login cannot merge ({error})"),
        );
        return Ok(());
    }
    let merged =
        patiently(async || client.thread(ThreadId::pull_request(parent)).await, |it| !it.is_open()).await?;
    // The repository may have deleted it already.
    tree.push("", &lower).ok();
    let is_gone = async || Ok(matches!(client.branch_head(&lower).await, Err(Error::Gone(_))));
    report.expect(
        "the deleted branch of a merged pull request is gone",
        patiently(is_gone, |is| *is).await,
        |is| *is,
    );
    let after = client.thread(ThreadId::pull_request(parent)).await;
    report.expect("that pull request still shows its merge, its base and its commit", after, |thread| {
        thread
            .pull_request
            .as_ref()
            .is_some_and(|pull| pull.is_merged && pull.base == target && pull.head == head)
    });

    // The forge closes or moves the child in the background.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let read = async || client.thread(ThreadId::pull_request(child)).await;
    let thread = read().await?;
    if thread.is_open() {
        report.pages.push(child_page);
        let moved =
            client.update(&Update::Retarget { number: child, base: target.clone() }).await.and(read().await);
        report.expect(
            "the pull request above it stays open, and takes the target as its base",
            moved,
            |thread| thread.pull_request.as_ref().is_some_and(|pull| pull.base == target),
        );
    } else {
        report.expect(
            "the pull request above it is closed after the merge, and keeps its base",
            Ok(thread),
            |thread| {
                thread.closed_at >= merged.closed_at
                    && thread.pull_request.as_ref().is_some_and(|pull| pull.base == lower)
            },
        );
        let new = client.open_pull_request(&request(&upper, &target)).await;
        report.pages.extend(new.iter().map(|(_, page)| page.clone()));
        report.expect("its work gets a new pull request", new, |(number, _)| *number != child);
    }
    Ok(())
}

/// The cluster reads no dependencies on GitLab.
pub(super) async fn dependencies(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let Scratch { client, person, kind, .. } = scratch;
    if *kind == Kind::GitLab {
        return Ok(());
    }
    let what = "dependencies of issues";
    let blocker = match person.open_issue("A check: the blocker").await {
        Ok(issue) => issue,
        Err(error) => {
            report.skip(what, &format!("the login cannot open an issue ({error})"));
            return Ok(());
        }
    };
    let blocked = person.open_issue("A check: the blocked issue").await?;
    let [first, second] = [&blocker, &blocked].map(|issue| crate::number(&issue["number"]));
    let read = async || client.blockers(second).await;
    match person.block(&blocked, &blocker).await {
        Ok(()) => {
            let is_listed = |found: &Vec<Blocker>| *found == [Blocker::Thread(ThreadId::issue(first))];
            report.expect(
                "an issue lists the one that blocks it",
                patiently(read, is_listed).await,
                is_listed,
            );
            report.expect("the blocker itself is not blocked", client.blockers(first).await, Vec::is_empty);
            person.close_issue(&blocker).await?;
            report.expect(
                "a closed issue blocks nothing",
                patiently(read, Vec::is_empty).await,
                Vec::is_empty,
            );
        }
        Err(error) => {
            report.skip(what, &format!("the login cannot add one ({error}). Are they turned on?"));
            person.close_issue(&blocker).await?;
        }
    }
    person.close_issue(&blocked).await
}
