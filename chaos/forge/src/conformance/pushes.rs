//! What the cluster assumes when it keeps a branch fit to be pushed and merged.

use stratavore_forge::{Error, Kind, Merging, Result};

use super::{Report, Scratch};

pub(super) const NEEDS_SCOPE: &str =
    "FORGE_TOKEN may not push workflows. Put a second token that may into FORGE_WORKFLOW_TOKEN";

/// By the words that the cluster looks for.
pub(super) fn is_workflow_refusal(push: &Result<()>) -> bool {
    matches!(push, Err(Error::Refused(why)) if why.contains("refusing to allow") && why.contains("to create or update workflow"))
}

pub(super) async fn merge_methods(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let merging = scratch.client.branch_rules(&scratch.access.default_branch).await?.merging;
    let Merging { by_merge_commit, by_squash, by_rebase, needs_linear_history } = merging;
    let methods = [("merge commit", by_merge_commit), ("squash", by_squash), ("rebase", by_rebase)];
    let allowed = Vec::from_iter(methods.iter().filter(|(_, is)| *is == Some(true)).map(|(name, _)| *name));
    report.expect(&format!("the merge methods are shown ({})", allowed.join(", ")), Ok(methods), |methods| {
        !allowed.is_empty() && methods.iter().all(|(_, is_allowed)| is_allowed.is_some())
    });
    report
        .skip("a branch with a merge commit cannot be merged by rebasing", "the check does not provoke that");
    if scratch.kind != Kind::GitHub {
        return Ok(());
    }
    let what = "a rule on linear history is shown";
    match needs_linear_history {
        Some(true) => report.expect(what, Ok(()), |()| true),
        Some(false) => {
            report.skip(what, "none was found for the default branch. Add a ruleset that requires it")
        }
        None => report.skip(what, "the default branch has a protection that only an admin may read"),
    }
    Ok(())
}

/// A branch plays the base, on which somebody changes a workflow while the bot works. That workflow never starts by itself.
pub(super) fn workflow_scope(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let Scratch { tree, name, .. } = scratch;
    let path = format!(".github/workflows/{name}.yml");
    let version = |parent: &str, number: u8| {
        let job = format!("{{runs-on: ubuntu-latest, steps: [{{run: echo {number}}}]}}");
        tree.commit(parent, &[(&path, format!("on: workflow_dispatch\njobs: {{idle: {job}}}\n"))])
    };
    let (base, own) = (format!("{name}-base"), format!("{name}-behind"));
    let old = version(&tree.base, 1)?;
    let push = tree.push(&old, &base);
    if push.is_ok() {
        report.skip("pushes without the right to change workflows", "FORGE_TOKEN has that right");
        return Ok(());
    }
    report.expect("a new workflow is refused, in words that name its file", Ok(push), |push| {
        is_workflow_refusal(push) && format!("{push:?}").contains(&format!("`{path}`"))
    });
    let Some(maintainer) = &scratch.maintainer else {
        report.skip("pushes while the base changes a workflow", NEEDS_SCOPE);
        return Ok(());
    };
    tree.push_as(maintainer, &old, &base)?;
    let new = version(&old, 2)?;
    tree.push_as(maintainer, &new, &base)?;
    let work = tree.commit(&old, &[(name, "work\n")])?;
    report.expect(
        "a branch is refused once its base has changed a workflow",
        Ok(tree.push(&work, &own)),
        is_workflow_refusal,
    );
    let merge = tree.merge(&work, &new)?;
    report.expect("it is accepted after a merge of that base", tree.push(&merge, &own), |()| true);
    let rebased = tree.commit(&new, &[(name, "work\n")])?;
    report.expect("or after a rebase", tree.push(&rebased, &format!("{name}-rebased")), |()| true);
    Ok(())
}
