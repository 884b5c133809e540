//! Works out which commits of a clone a session lacks, and uploads them.

use stratavore_checkpoint::{Error, OutgoingBranch, OutgoingCommit, SessionClone};
use stratavore_journal::{names, remote};
use stratavore_proto::v1::{PushedCommits, Session};
use uuid::Uuid;

use super::underway;
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::filter::one_line;
use crate::session::content::{self, Content};
use crate::session::failed_to;
use crate::session::store::{Operation, Store};
use crate::view;

/// How many commits and files are named. With the next, this keeps a summary within the cluster's limit.
const NAMED_MAX: usize = 12;
const LINE_BYTES_MAX: usize = 150;

/// A branch with commits that the session lacks.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    clone: &'a SessionClone,
    pub(super) branch: OutgoingBranch,
    /// The newest commit of the branch that has come from the session or has reached it.
    handed: Option<String>,
    /// A commit that both sides have.
    base: String,
    target_commit: Option<String>,
    commits: Vec<OutgoingCommit>,
}

pub(super) fn unreadable(error: Error) -> Failure {
    failed_to("read this repository")(error)
}

impl<'a> Outgoing<'a> {
    /// `None` if the session has all commits of the branch.
    pub(super) async fn find(
        app: &App,
        session: &Session,
        clone: &'a SessionClone,
        branch: OutgoingBranch,
    ) -> Result<Option<Self>> {
        let tip = &branch.commit;
        if branch.pulled.as_ref().is_some_and(|pulled| clone.contains(pulled, tip)) {
            return Ok(None);
        }
        let is_news =
            |sent: &&String| branch.pulled.as_ref().is_none_or(|pulled| !clone.contains(pulled, sent));
        let sent = branch.sent.as_ref().filter(is_news);
        let content = content::read_current(app, session, false).await?;
        let base = find_base(session, &content, clone)?;
        let handed = match sent {
            Some(sent) if Box::pin(underway::has_or_gets(app, session, &content, sent)).await? => {
                Some(sent.clone())
            }
            _ => branch.pulled.clone(),
        };
        let target_commit = newer_target_commit(session, clone, tip);
        let mut outgoing = Self { clone, branch, handed, base, target_commit, commits: Vec::new() };
        outgoing.commits =
            clone.commits(&outgoing.branch.commit, &outgoing.known(session)).map_err(unreadable)?;
        Ok((!outgoing.commits.is_empty()).then_some(outgoing))
    }

    /// The commits that are not the person's new ones.
    fn known<'s>(&'s self, session: &'s Session) -> Vec<&'s str> {
        let published = session.pull.iter().map(|pull| &pull.pushed);
        let published = published.filter(|id| self.handed.is_none() && self.clone.knows(id));
        let all = self.handed.iter().chain(&self.target_commit).chain(published).chain([&self.base]);
        all.map(String::as_str).collect()
    }

    /// Whether the person has amended, rebased or removed commits that the session has.
    pub(super) fn is_rewrite(&self) -> bool {
        self.handed.as_ref().is_some_and(|handed| !self.clone.contains(&self.branch.commit, handed))
    }

    /// Such as "2 commits".
    pub(super) fn count(&self) -> String {
        let count = self.commits.len();
        format!("{count} commit{}", if count == 1 { "" } else { "s" })
    }

    /// One line for each commit.
    pub(super) fn list(&self) -> Vec<String> {
        let describe = |OutgoingCommit { id, author, subject }: &OutgoingCommit| {
            format!("{id:.10} {subject} ({author})")
        };
        name_first(self.commits.iter().map(describe).collect())
    }

    pub(super) async fn upload(&self, app: &App, session: &Session) -> Result<PushedCommits> {
        let Self { clone, branch, .. } = self;
        let known = self.known(session);
        let large = clone.lfs_files(&branch.commit, &known).map_err(unreadable)?;
        if !large.is_empty() {
            return Err(Failure::new(Exit::Conflict, format!("cannot push {}", branch.name))
                .cause(format!(
                    "it has new contents in Git LFS, which `push` does not send: {}",
                    name_first(large).join(", ")
                ))
                .advise(
                    "leave those files out, or send the commits to the task's pull request with `git push`",
                ));
        }
        let files = name_first(clone.changed_files(&branch.commit, &known).map_err(unreadable)?);
        let mut summary = self.list();
        if !files.is_empty() {
            summary.push(format!("Changed files: {}", files.join(", ")));
        }
        // The session knows better than this clone which earlier pushes it has merged.
        let pulled = branch
            .pulled
            .as_ref()
            .filter(|pulled| !self.is_rewrite() && clone.contains(&branch.commit, pulled));
        let since = pulled.or(self.handed.as_ref()).cloned();

        let dir = tempfile::tempdir()?;
        let file = dir.path().join(names::UPDATE);
        let tips = Vec::from_iter(since.iter().chain([&branch.commit]).map(String::as_str));
        clone.pack(&tips, &[&self.base], &file).map_err(failed_to("pack the new commits"))?;
        let pack = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
        let store = Store::new(app, Operation::UploadFiles);
        remote::upload(
            &store,
            &names::object(&pack, names::UPDATE),
            &file,
            0,
            std::fs::metadata(&file)?.len(),
        )
        .await?;
        Ok(PushedCommits {
            pack,
            commit: branch.commit.clone(),
            since,
            target_commit: self.target_commit.clone(),
            summary: summary.join("\n"),
        })
    }

    /// Call it once the cluster has accepted the push.
    pub(super) fn note_sent(&self) -> Result<()> {
        self.clone.note_sent(&self.branch).map_err(failed_to("record the push in this repository"))
    }

    pub(super) fn announce(&self, session: &Session) {
        view::print_message(&one_line(&format!(
            "pushing {} of {} to {}:",
            self.count(),
            self.branch.name,
            session.name
        )));
        self.print_list();
        let is_checked_out =
            self.clone.checked_out().is_ok_and(|name| name.as_ref() == Some(&self.branch.name));
        if is_checked_out && self.clone.has_uncommitted().unwrap_or(false) {
            view::print_message("warning: your uncommitted changes are not pushed");
        }
    }

    pub(super) fn print_list(&self) {
        for line in self.list() {
            view::print_message(&format!("  {line}"));
        }
    }
}

fn name_first(names: Vec<String>) -> Vec<String> {
    let rest = (names.len() > NAMED_MAX).then(|| format!("and {} more", names.len() - NAMED_MAX));
    let shorten = |name: String| {
        let line = one_line(&name);
        line[..line.floor_char_boundary(LINE_BYTES_MAX)].to_owned()
    };
    names.into_iter().take(NAMED_MAX).map(shorten).chain(rest).collect()
}

/// The newest base of the session that the clone has. It refuses a session that cannot take commits.
fn find_base(session: &Session, content: &Content, clone: &SessionClone) -> Result<String> {
    let name = &session.name;
    let refuse = |why: &str, next: String| {
        Failure::new(Exit::Conflict, format!("cannot push to {name}")).cause(why).advise(next)
    };
    let newest = &content.checkpoint_of_turn(session, None)?.checkpoint;
    if newest.is_subdirectory() || newest.worktree().is_some() || content.terms.first_commit.is_none() {
        let why = match newest.worktree() {
            Some(_) => "its work is in a linked worktree",
            None => "its files are not a git repository with a commit",
        };
        return Err(refuse(why, "copy your files into it with `stratavore cp`".into()));
    }
    let earlier =
        content.checkpoints.iter().rev().filter_map(|(_, record)| record.checkpoint.line.base.as_ref());
    let mut bases = Vec::from_iter(earlier.map(|base| &base.commit).chain(&content.terms.first_commit));
    bases.dedup();
    bases.into_iter().find(|base| clone.knows(base)).cloned().ok_or_else(|| {
        refuse(
            "this repository lacks the commit that the task builds on",
            format!("run `stratavore pull {name}` in a clone of its repository, and commit on that branch"),
        )
    })
}

/// The newest commit of the target branch that the person has merged, if the session's base is older. It is no part of the change.
fn newer_target_commit(session: &Session, clone: &SessionClone, tip: &str) -> Option<String> {
    let change = session.change.as_ref()?;
    let (branch, base) = (change.branch.as_ref()?, change.base.as_ref()?);
    let mut newest = base.clone();
    for name in [format!("refs/remotes/origin/{branch}"), format!("refs/heads/{branch}")] {
        if let Some(shared) =
            clone.shared(tip, &name).filter(|shared| shared != tip && clone.contains(shared, &newest))
        {
            newest = shared;
        }
    }
    (newest != *base).then_some(newest)
}
