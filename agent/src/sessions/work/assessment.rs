//! Asks the host to assess the work, and waits for that (rule G8). A model can forge the request, which only starts the trials.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_journal::Verdict;
use stratavore_proto::CheckStatus;
use stratavore_test_report::{JudgedTest, TestVerdict};

use super::git::Git;
use super::plan::ListEdits;
use super::{Steward, guard};
use crate::isolation::sandbox::SHOWN;
use crate::sessions::core::check_runs::same;
use crate::sessions::core::evidence::{FreshRun, Stage};
use crate::sessions::core::verdict::Finding;

/// In the folder of the private home that each run begins without.
pub(crate) const REQUEST_FILE: &str = "run/assess.json";
/// Among the files that a sandbox can only read.
pub(crate) const RESPONSE_FILE: &str = "assessed.json";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A request has a size limit.
const FLAKY_MAX: usize = 50;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Request {
    pub(crate) id: String,
    pub(crate) stage: Stage,
    #[serde(flatten)]
    pub(crate) list_edits: ListEdits,
    /// See [`crate::sessions::core::evidence::Subject::flaky`].
    pub(crate) flaky: Vec<(String, JudgedTest)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Response {
    pub(crate) id: String,
    /// The checks that fail in a fresh sandbox.
    pub(crate) objections: Vec<Finding>,
    /// A message for the model, with the findings of the second opinion.
    pub(crate) review: Option<String>,
    #[serde(default)]
    pub(crate) fresh: FreshRun,
}

impl Steward<'_> {
    /// Adds to `findings` what fails in a fresh sandbox, unless something fails already. Returns [`Response::review`].
    pub(super) fn assess(&mut self, findings: &mut Vec<Finding>, round: u32) -> io::Result<Option<String>> {
        let is_due =
            self.work.is_assessed() && !findings.iter().any(Finding::counts) && self.has_work_to_check();
        // The end of the run reports a commit that fails.
        if !is_due || self.obsolete.is_set() || self.commit_early().is_err() {
            return Ok(None);
        }
        self.save(&Verdict { state: CheckStatus::Running, round, ..Verdict::default() });
        let flaky = findings.iter().flat_map(|found| {
            let tests = found
                .judgement
                .iter()
                .flat_map(|all| &all.tests)
                .filter(|judged| judged.verdict == TestVerdict::Flaky);
            tests.map(|judged| (found.result.command.clone(), judged.clone()))
        });
        let response =
            self.ask_host(Request { flaky: flaky.take(FLAKY_MAX).collect(), ..Request::default() })?;
        // The host has compared the tests with those of the base.
        for found in findings.iter_mut() {
            if let Some(fresh) = same(&response.fresh.findings, found)
                .filter(|fresh| fresh.judgement.is_some() && !fresh.counts())
            {
                found.judgement.clone_from(&fresh.judgement);
            }
        }
        for objection in response.objections {
            findings.retain(|found| found.result.command != objection.result.command);
            findings.push(objection);
        }
        Ok(response.review)
    }

    /// Has the host run the checks before the session does, which usually spares that run. Also returns [`Response::review`].
    pub(super) fn try_fresh_first(&mut self) -> io::Result<(FreshRun, Option<String>)> {
        if !self.work.tries_fresh_first(self.start) || self.obsolete.is_set() {
            return Ok(Default::default());
        }
        let response = self
            .commit_early()
            .ok()
            .map(|()| self.ask_host(Request { stage: Stage::BeforeChecks, ..Request::default() }))
            .transpose()?;
        let (fresh, review) = response.map(|response| (response.fresh, response.review)).unwrap_or_default();
        if !fresh.serves_as_checks {
            self.undo_early_commit()?;
        }
        Ok((fresh, review))
    }

    fn ask_host(&self, request: Request) -> io::Result<Response> {
        let request = Request {
            id: uuid::Uuid::new_v4().to_string(),
            list_edits: self.list_edits(&self.start.tree),
            ..request
        };
        self.hand_over(REQUEST_FILE, &serde_json::to_vec(&request)?)?;
        let response = await_response(&request.id, &self.obsolete);
        // This also tells the host to stop the trials of an obsolete request.
        fs::remove_file(self.start.dir.join(REQUEST_FILE)).ok();
        Ok(response.unwrap_or_default())
    }

    /// Evidence is for exactly the commit that is published, as its hooks have left it.
    fn commit_early(&mut self) -> io::Result<()> {
        if self.branch().is_some() {
            self.note_index();
        }
        let Some(branch) = self.branch() else { return Ok(()) };
        let git = branch.git;
        let files = || git.run("rev-parse HEAD^{tree}", &[]);
        let before = files()?;
        let was_merging = branch.is_merging();
        guard::unmask(git)?;
        let is_rebased = branch.conclude(&self.commit_message())?;
        let is_new = !was_merging && !is_rebased && files()? != before;
        self.early_commit = git.commit_of("HEAD").filter(|_| is_new);
        Ok(())
    }

    /// Undoes [`Self::reopen`] after a turn that has changed nothing, so that the evidence is still for the commit that is published.
    pub(super) fn restore_early_commit(&mut self, commit: String) {
        self.note_index();
        let restored = Git(&self.start.tree).run("update-ref HEAD", &[&commit, &format!("{commit}^")]);
        self.early_commit = restored.is_ok().then_some(commit);
        if let Some(commit) = &self.early_commit {
            self.stage_commit(commit);
        }
    }

    /// Makes the tree ready for another turn. The work and its correction then become one commit.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.undo_early_commit()?;
        self.restore_index();
        Ok(())
    }

    fn undo_early_commit(&mut self) -> io::Result<()> {
        if let Some(commit) = self.early_commit.take() {
            // If a person has committed meanwhile, both commits stay.
            Git(&self.start.tree).run("update-ref HEAD", &[&format!("{commit}^"), &commit]).ok();
        }
        self.guard.iter().filter(|_| self.work.is_assessed()).try_for_each(|guard| guard.mask().map(drop))
    }
}

fn await_response(id: &str, obsolete: &super::checks::Obsolete) -> Option<Response> {
    let path = Path::new(SHOWN).join(RESPONSE_FILE);
    // An earlier response can be large, so it is parsed only once.
    let mut seen = None;
    while !obsolete.is_set() {
        std::thread::sleep(POLL_INTERVAL);
        let stamp = path.metadata().ok().map(|file| (file.len(), file.modified().ok()));
        if stamp == seen {
            continue;
        }
        match serde_json::from_slice::<Response>(&fs::read(&path).unwrap_or_default()) {
            Ok(response) if response.id == id => return Some(response),
            // Some file systems have times in whole seconds.
            Ok(_) => {
                seen = stamp.filter(|(_, time)| {
                    time.is_some_and(|time| time.elapsed().is_ok_and(|age| age.as_secs() > 1))
                })
            }
            Err(_) => {}
        }
    }
    None
}
