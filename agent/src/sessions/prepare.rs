//! Prepares one run of a session before its program, such as Claude Code, starts: brings the conversation, the user's settings and
//! the work tree to this host. If the host's agent is killed meanwhile, the next agent starts over, so each step must cope with
//! having been done already. A run is identified by its epoch. A turn is one message with all that the program does about it.
//!
//! The conversation comes from the journals (append-only logs) of the session's earlier runs, and the tree from a checkpoint (a
//! snapshot). The store on the nodes has both. The result is recorded in the run's plan, which the runner reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_adapter::{Kind, Mode};
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::{Mark, Point, Record, Why, names, remote};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{OpenStay, Workspace};

use super::journal::{self, Journal};
use super::owner::RestoreTarget;
use super::{Error, Gateway, RunPlan, SessionDir, SessionRun, Sessions, blocking, memory, now_ms};

/// How long the previous host may take to store the end of its run, as long as that host is reachable.
const PREVIOUS_HOST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(100);
// The parts of the message that tells the program to continue an interrupted turn.
const MOVED: &str = "Continue. The session was moved to another machine.";
const INTERRUPTED: &str = "Continue. The session was interrupted and has been started again.";
const LACK_OF_MEMORY: &str = " It was stopped because its machine ran short of memory.";

struct Preparation<'a> {
    sessions: &'a Arc<Sessions>,
    session_dir: &'a SessionDir,
    /// Makes this run's calls to a node. Its `status_writer` writes to the runner's terminal.
    gateway: &'a Gateway,
    plan: RunPlan,
    /// The records to append to the new journal.
    records: Vec<Record>,
}

/// Prepares the run, and returns its plan marked as ready.
pub(super) async fn prepare(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    plan: RunPlan,
    gateway: &Gateway,
) -> Result<RunPlan, Error> {
    // The data of earlier runs on this host must be in the store before a node decides where the conversation ends.
    if let Err(error) = Box::pin(sessions.upload_missing_runs(session_dir)).await {
        gateway
            .status_writer
            .write_line(&format!("its last run on this host is not completely stored: {error}"));
    }
    let mut preparation = Preparation { sessions, session_dir, gateway, plan, records: Vec::new() };
    let journal = preparation.fetch_conversation().await?;
    if preparation.plan.after_lack_of_memory {
        preparation.note("it was stopped because its host ran short of memory, and is now resuming".into());
    }
    let is_same_tree = Box::pin(preparation.prepare_tree(&journal)).await?;
    preparation.install_user_files().await?;
    preparation.choose_first_message(&journal, is_same_tree);
    let Preparation { plan, records, .. } = preparation;
    let session_run = SessionRun::load_with(sessions, session_dir, gateway.clone(), plan.clone()).await?;
    // `journal.last` is the newest checkpoint.
    let has_checkpoint =
        session_run.journal(|_, journal| journal.append(records).map(|()| journal.last.is_some())).await?;
    if !has_checkpoint && let Err(error) = session_run.checkpoint(Why::Start).await {
        gateway
            .status_writer
            .write_line(&format!("the files are not stored, so they exist on this host only: {error}"));
    }
    // Report the tokens that the transcripts already hold, and wait until the model proxy knows what the session may spend.
    let force = true;
    session_run.journal(move |session_run, _| session_run.estimate(force)).await?;
    gateway
        .cancellation
        .run_until_cancelled(sessions.meter.flush(&plan.runner))
        .await
        .ok_or(Error::RunnerEnded)?;
    Ok(RunPlan { ready: true, ..plan })
}

impl Preparation<'_> {
    /// Shows a message on the runner's terminal, and adds it to the conversation.
    fn note(&mut self, text: String) {
        self.gateway.status_writer.write_line(&text);
        self.records.push(Record::Said { role: "note".into(), text });
    }

    /// Asks a node where the conversation continues, downloads the earlier journals, and writes the program's transcripts from
    /// them.
    async fn fetch_conversation(&mut self) -> Result<Journal, Error> {
        let began = Instant::now();
        let first_record = loop {
            // With `impatient`, the node no longer waits for data that the previous host has not stored.
            match self
                .gateway
                .call_once(Call::Open(OpenStay { impatient: began.elapsed() > PREVIOUS_HOST_TIMEOUT }))
                .await
            {
                Err(Error::Transient(why)) => self.gateway.status_writer.report_wait(&why),
                answer => break answer?.data,
            }
            tokio::time::sleep(RETRY_DELAY + began.elapsed().min(PREVIOUS_HOST_TIMEOUT) / 32).await;
        };
        let Some(Record::Begin(begin)) = Record::read(&first_record) else {
            return Err(Error::Failed(
                "the node's answer cannot be read; is this agent older than the nodes?".into(),
            ));
        };
        let journal_path = self.session_dir.journal(self.plan.epoch);
        if !journal_path.metadata().is_ok_and(|meta| meta.len() >= first_record.len() as u64) {
            tokio::fs::write(journal_path, first_record).await?;
        }
        self.plan.person = begin.person;
        // Each journal names the one that it continues. Follow that chain back to the first.
        let mut next = begin.after;
        while let Some(part) = next {
            let path = self.session_dir.journal(part.epoch);
            remote::download(
                self.gateway,
                &names::journal(&self.session_dir.session, part.epoch),
                &path,
                part.offset,
            )
            .await?;
            self.plan.parts.insert(0, part);
            next =
                blocking(move || read_predecessor(&path)).await?.filter(|before| before.epoch < part.epoch);
        }
        let (session_dir, plan) = (self.session_dir.clone(), self.plan.clone());
        self.sessions
            .run_tree_job(move || {
                journal::restore_transcripts(&session_dir, &plan)?;
                Ok(Journal::open(&session_dir, &plan)?)
            })
            .await
    }

    /// Finds or creates the work tree. Returns whether it is the tree that the previous run left on this host.
    async fn prepare_tree(&mut self, journal: &Journal) -> Result<bool, Error> {
        let workspace = Workspace::try_from(self.plan.workspace).unwrap_or_default();
        // A session that is isolated under a Unix account works in the project's own directory only if the user has asked for that.
        let in_place = workspace == Workspace::Path
            || (workspace == Workspace::Unspecified && self.plan.account.is_none());
        let previous_epoch = journal.previous_run.as_ref().map(|before| before.epoch);
        let previous_plan = self
            .session_dir
            .plans()
            .into_iter()
            .find(|plan| Some(plan.epoch) == previous_epoch && plan.has_tree());
        let previous_plan = previous_plan.filter(|previous_plan| previous_plan.account == self.plan.account);
        if let Some(previous_plan) =
            previous_plan.filter(|previous_plan| in_place || self.session_dir.owns(&previous_plan.start.tree))
        {
            self.plan.start.tree = previous_plan.start.tree;
            return Ok(true);
        }
        Box::pin(self.clear_old_tree()).await?;
        // `owner` performs file operations as the Unix user that owns the session's files.
        let (source, session_tree, owner) =
            (self.plan.workdir.clone(), self.session_dir.tree(), self.session_dir.owner.clone());
        let branch = format!("stratavore/{}", self.plan.start.name);
        self.plan.start.tree.clone_from(&session_tree);
        self.warn_of_lost_changes(journal);
        // Use the newest checkpoint if there is one. Otherwise the tree comes from `source`, the project's directory, or starts empty.
        match journal.last.clone() {
            Some(mark) => self.restore(mark.checkpoint, previous_epoch.is_none().then_some(branch)).await?,
            None if workspace == Workspace::Scratch => {
                blocking(move || owner.create_dir(session_tree)).await?
            }
            None if !source.is_dir() => {
                self.gateway
                    .status_writer
                    .write_line(&format!("this host has no {}: fetching it", source.display()));
                // `Borrow` asks the cluster for a checkpoint of the project's directory.
                let checkpoint: Checkpoint =
                    serde_json::from_slice(&self.gateway.call_with_retry(Call::Borrow(true)).await?.data)?;
                self.restore(checkpoint.clone(), Some(branch)).await?;
                self.records.push(Record::Checkpoint(Box::new(Mark {
                    turn: journal.turns,
                    why: Why::Start,
                    at_ms: now_ms(),
                    checkpoint,
                })));
            }
            // `check_tree` refuses a directory that contains credentials, which must not be copied.
            None if in_place || self.sessions.check_tree(&source).is_err() => {
                self.plan.start.tree = source;
                return Ok(false);
            }
            None => {
                let made =
                    self.sessions.run_tree_job(move || owner.worktree(source, session_tree, branch)).await;
                made.map_err(|error| match &self.plan.account {
                    Some(account) => Error::Failed(format!(
                        "{error}; next: let uid {} read the project's directory, or launch with --from",
                        account.uid
                    )),
                    None => error,
                })?;
            }
        }
        let (tree, owner) = (self.plan.start.tree.clone(), self.session_dir.owner.clone());
        match blocking(move || owner.settings(tree)).await {
            Ok(settings) => self.plan.setup = settings.setup,
            Err(error) => self.note(error.to_string()),
        }
        Ok(false)
    }

    /// Moves the tree of an earlier run out of the way. That tree is deleted only if the store has all its files; otherwise it is
    /// renamed.
    async fn clear_old_tree(&self) -> Result<(), Error> {
        let session_tree = self.session_dir.tree();
        let earlier_plans: Vec<_> = self
            .session_dir
            .plans()
            .into_iter()
            .filter(|plan| plan.ready && plan.start.tree == session_tree)
            .collect();
        // The renamed tree already exists if the previous agent was killed in this function.
        let moved = earlier_plans.last().map(|last| session_tree.with_extension(last.epoch.to_string()));
        let mut renamed_tree = moved.filter(|moved| moved.exists()).unwrap_or_default();
        if let Some(last) = earlier_plans.last().filter(|last| last.has_tree()) {
            let stored = self.sessions.ensure_stored_checkpoint(self.session_dir, last.clone()).await;
            if !stored.is_ok_and(|checkpoint| checkpoint.left_out.is_empty()) {
                renamed_tree = session_tree.with_extension(last.epoch.to_string());
                let (owner, from, to) =
                    (self.session_dir.owner.clone(), session_tree.clone(), renamed_tree.clone());
                blocking(move || owner.rename(from, to)).await?;
            }
        }
        for mut plan in earlier_plans {
            plan.start.tree.clone_from(&renamed_tree);
            self.session_dir.save(&plan).await?;
        }
        let owner = self.session_dir.owner.clone();
        self.sessions.run_tree_job(move || owner.remove_tree(session_tree)).await
    }

    /// Fetches a checkpoint and writes it into the session's tree.
    async fn restore(&mut self, checkpoint: Checkpoint, branch: Option<String>) -> Result<(), Error> {
        if !checkpoint.left_out.is_empty() {
            self.note(format!("not brought along: {}", checkpoint.left_out.join(", ")));
        }
        let (session_dir, status_writer) = (self.session_dir.clone(), self.gateway.status_writer.for_job());
        let target = RestoreTarget {
            vault: session_dir.vault(),
            tree: session_dir.tree(),
            agent: session_dir.agent(),
            branch,
        };
        let restore = move |checkpoint| session_dir.owner.restore(target, checkpoint, status_writer);
        self.sessions.with_fetched(self.gateway, (self.session_dir, &self.plan), checkpoint, restore).await
    }

    /// Warns the user if the newest checkpoint lacks changes that the session has made.
    fn warn_of_lost_changes(&mut self, journal: &Journal) {
        let Some(before) = &journal.previous_run else { return };
        let Some(mark) = &journal.last else {
            return self
                .note("no checkpoint was stored: what the session has done to files is missing here".into());
        };
        // `cut` is `None` if the previous run's journal has no end. `Why::Work` marks a checkpoint from the middle of a turn.
        if before.cut.is_none() || mark.why == Why::Work || mark.turn < journal.turns {
            let when = humantime::format_rfc3339_seconds(
                std::time::UNIX_EPOCH + Duration::from_millis(mark.at_ms.min(now_ms())),
            );
            let (turn, turns) = (mark.turn, journal.turns);
            self.note(format!(
                "its last host did not store its final state: the files date from {when}, after {turn} of {turns} turns; later changes are missing"
            ));
        }
    }

    /// Installs the user's settings for the agent program, and the program's memory files.
    async fn install_user_files(&mut self) -> Result<(), Error> {
        // `home` is the name under which the store has the user's settings.
        if !self.plan.home.is_empty() {
            let content = remote::get_all(self.gateway, &names::shared(&self.plan.project, &self.plan.home))
                .await?
                .pop();
            let (dir, owner) = (self.session_dir.agent(), self.session_dir.owner.clone());
            if let Err(error) = blocking(move || owner.install_home(content.unwrap_or_default(), dir)).await {
                self.note(format!("it continues without your own settings: {error}"));
            }
        }
        if self.plan.start.kind == Kind::Command {
            Ok(())
        } else {
            memory::install(self.gateway, self.session_dir, &self.plan).await
        }
    }

    /// Decides which conversation the program resumes, and whether it is told to continue an interrupted turn.
    fn choose_first_message(&mut self, journal: &Journal, is_same_tree: bool) {
        let summary = journal.reader.summary();
        let start = &mut self.plan.start;
        // `agent()` is the program's home directory, and `own_id` is the id that the program has given the conversation.
        (start.dir, start.own_id, start.model) = (self.session_dir.agent(), summary.own_id, summary.model);
        let Some(before) = journal.previous_run.as_ref().filter(|_| start.own_id.is_some()) else { return };
        // `plan.runner` is the runner's id followed by its epoch. A restarted runner must not send its first message again.
        let is_same_runner = self.plan.runner.starts_with(&before.runner);
        if is_same_runner {
            start.message = None;
        }
        // `cut` says whether the previous run was stopped within a turn. If that is unknown, the transcript decides.
        if start.message.is_none() && before.cut.unwrap_or(summary.in_turn) {
            let warning = if is_same_tree || before.cut.is_some() {
                ""
            } else {
                " Your last changes to files may be missing: check them."
            };
            let why = if self.plan.after_lack_of_memory { LACK_OF_MEMORY } else { "" };
            start.message = Some([if is_same_tree { INTERRUPTED } else { MOVED }, why, warning].concat());
        } else if is_same_runner && start.mode == Mode::Task && before.by_itself {
            // The task had finished by itself. `restart` and `--restart` run such a task again, in a new conversation.
            (start.new_conversation, start.session) = (true, uuid::Uuid::new_v4().to_string());
        }
    }
}

/// Reads from the first record of a journal which earlier journal it continues, and at which offset.
fn read_predecessor(path: &std::path::Path) -> Result<Option<Point>, Error> {
    let mut line = Vec::new();
    std::io::BufRead::read_until(&mut std::io::BufReader::new(std::fs::File::open(path)?), b'\n', &mut line)?;
    match Record::read(&line) {
        Some(Record::Begin(begin)) => Ok(begin.after),
        _ => Err(Error::Failed(format!("{} does not begin like a journal", path.display()))),
    }
}
