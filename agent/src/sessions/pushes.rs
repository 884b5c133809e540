//! The host agent's part in a push: it records the push in the journal, and brings its commits into the session's repository. The
//! session merges them itself, in [`super::work`].

use std::fs::File;
use std::path::{Path, PathBuf};

use stratavore_adapter::mail::Message;
use stratavore_checkpoint::PushRef;
use stratavore_journal::change::{Event, Target};
use stratavore_journal::push::{self, Push};
use stratavore_journal::{Record, remote};

use super::core::History;
use super::target::download_pack;
use super::work::Git;
use super::{Error, GatewayClient, RunPlan, SessionDir, run_blocking};

/// A push that a message has announced.
#[derive(Debug)]
pub(super) enum Arrival {
    Imported(Push),
    Failed(Push, String),
}

impl Arrival {
    pub(super) fn records(self, history: &History, plan: &RunPlan) -> Vec<Record> {
        match self {
            Self::Imported(push) => records(push, history, plan),
            Self::Failed(push, why) => vec![Event::Lost(describe_loss(&push, &why)).into()],
        }
    }
}

pub(super) fn describe_loss(Push { person, commit, .. }: &Push, why: &str) -> String {
    format!("the commits up to {commit:.10} that {person} has pushed are missing: {why}")
}

/// What a node has stored about the upload `pack`.
pub(super) async fn read(gateway: &GatewayClient, pack: &str) -> Result<Option<Push>, Error> {
    let content = remote::get_all(gateway, &push::key(&gateway.session, pack)).await?.pop();
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

/// Those for a push that the journal lacks.
pub(super) fn records(push: Push, history: &History, plan: &RunPlan) -> Vec<Record> {
    if history.change.pushes.iter().any(|known| known.pack == push.pack) {
        return Vec::new();
    }
    // A host fetches the target of any other session itself.
    let uploaded_branch = match &history.change.target {
        _ if plan.work.publishing.is_some() => None,
        Some(target) => (target.is_uploaded || plan.repository.is_none()).then(|| target.branch.clone()),
        None => history
            .newest_checkpoint
            .as_ref()
            .and_then(|newest| newest.checkpoint.line.uploaded_branch.clone()),
    };
    let target = uploaded_branch.zip(push.target_commit.clone());
    let target = target.map(|(branch, tip)| Target { branch, tip, is_uploaded: true, is_published: false });
    target.map(Event::Target).into_iter().chain([Event::Pushed(push.into())]).map(Record::from).collect()
}

/// Imports the pushes that these messages announce.
pub(super) async fn receive(
    gateway: &GatewayClient,
    dir: &SessionDir,
    tree: &Path,
    messages: &[Message],
) -> Result<Vec<Arrival>, Error> {
    let packs = Vec::from_iter(messages.iter().flat_map(|message| push::announced_in(&message.text).last()));
    let mut arrivals = Vec::new();
    for pack in packs {
        let Some(push) = read(gateway, pack).await? else { continue };
        arrivals.push(match Box::pin(import(gateway, dir, tree, &push)).await {
            Ok(()) => Arrival::Imported(push),
            Err(Error::Failed(why)) => Arrival::Failed(push, why),
            Err(error) => return Err(error),
        });
    }
    Ok(arrivals)
}

/// Does nothing if the repository has the push already.
pub(super) async fn import(
    gateway: &GatewayClient,
    dir: &SessionDir,
    tree: &Path,
    push: &Push,
) -> Result<(), Error> {
    let (owner, top, name) = (dir.owner.clone(), tree.to_owned(), PushRef::Tip.of(push.id()));
    if run_blocking(move || owner.has_ref(top, name)).await? {
        return Ok(());
    }
    let pack = download_pack(gateway, dir, &push.pack).await?;
    let (owner, top, push) = (dir.owner.clone(), tree.to_owned(), push.clone());
    run_blocking(move || owner.import_push(top, pack, push)).await
}

/// A job: adds the objects in `pack` to the repository, and removes that file.
pub(super) fn import_push(tree: PathBuf, pack: PathBuf, push: Push) -> Result<(), Error> {
    let git = Git(&tree);
    let imported = git.import_pack(File::open(&pack)?);
    std::fs::remove_file(pack).ok();
    imported.map_err(|error| Error::Failed(format!("{error}; next: push them again")))?;
    let commits = push.since.iter().chain(&push.target_commit).chain([&push.commit]);
    let range = Vec::from_iter(commits.map(String::as_str).chain(["--not", "--all"]));
    if git.run("rev-list --objects --quiet", &range).is_err() {
        return Err(Error::Failed(
            "the pushed commits build on history that the session lacks; next: run `git fetch`, and push again from a full clone".into(),
        ));
    }
    // The tip comes last, since it says that the push is there.
    for (name, commit) in [(PushRef::Since, push.since.as_ref()), (PushRef::Tip, Some(&push.commit))] {
        if let Some(commit) = commit {
            let name = name.of(push.id());
            // What an interrupted call has left.
            std::fs::remove_file(tree.join(format!(".git/{name}.lock"))).ok();
            git.run("update-ref", &[&name, commit])?;
        }
    }
    Ok(())
}
