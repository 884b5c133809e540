//! Prepares a session run before its program starts: brings the conversation, the user's settings and the tree to this host. An agent
//! that is killed meanwhile starts over, so each step may already be done.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_adapter::{Kind, Mode};
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::{Mark, Point, Record, Why, names, remote};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{OpenStay, Workspace};

use super::journal::{self, Journal};
use super::owner::Target;
use super::{Error, Gateway, Plan, SessionDir, SessionRun, Sessions, blocking, memory, now_ms};

/// How long the previous host, while it is responsive, is given to store the end of its session run.
const TIMEOUT: Duration = Duration::from_secs(120);
const ASK_AGAIN: Duration = Duration::from_millis(100);
const MOVED: &str = "Continue. The session was moved to another machine.";
const INTERRUPTED: &str = "Continue. The session was interrupted and has been started again.";
const LACK_OF_MEMORY: &str = " It was stopped because its machine ran short of memory.";

struct Preparation<'a> {
    sessions: &'a Arc<Sessions>,
    session_dir: &'a SessionDir,
    gateway: &'a Gateway,
    plan: Plan,
    /// For the journal.
    records: Vec<Record>,
}

/// The plan, ready.
pub(super) async fn prepare(
    sessions: &Arc<Sessions>,
    session_dir: &SessionDir,
    plan: Plan,
    gateway: &Gateway,
) -> Result<Plan, Error> {
    // This host's part of the session must be stored before the store is asked where the conversation ends.
    if let Err(error) = Box::pin(sessions.settle(session_dir)).await {
        gateway.status_writer.say(&format!("its last run on this host is not completely stored: {error}"));
    }
    let mut work = Preparation { sessions, session_dir, gateway, plan, records: Vec::new() };
    let journal = work.conversation().await?;
    if work.plan.after_lack_of_memory {
        work.note("it was stopped because its host ran short of memory, and goes on now".into());
    }
    let stays = Box::pin(work.tree(&journal)).await?;
    work.home().await?;
    work.first_message(&journal, stays);
    let Preparation { plan, records, .. } = work;
    let session_run = SessionRun::load_with(sessions, session_dir, gateway.clone(), plan.clone()).await?;
    let has_checkpoint =
        session_run.journal(|_, journal| journal.append(records).map(|()| journal.last.is_some())).await?;
    if !has_checkpoint && let Err(error) = session_run.checkpoint(Why::Start).await {
        gateway
            .status_writer
            .say(&format!("the files are not stored, so they exist on this host only: {error}"));
    }
    session_run.journal(|session_run, _| session_run.estimate(true)).await?;
    gateway.abandon.run_until_cancelled(sessions.meter.flush(&plan.runner)).await.ok_or(Error::Abandoned)?;
    Ok(Plan { ready: true, ..plan })
}

impl Preparation<'_> {
    /// Shown on the terminal, and kept in the transcript.
    fn note(&mut self, text: String) {
        self.gateway.status_writer.say(&text);
        self.records.push(Record::Said { role: "note".into(), text });
    }

    async fn conversation(&mut self) -> Result<Journal, Error> {
        let began = Instant::now();
        let first = loop {
            match self.gateway.once(Call::Open(OpenStay { impatient: began.elapsed() > TIMEOUT })).await {
                Err(Error::Passing(why)) => self.gateway.status_writer.waits(&why),
                answer => break answer?.data,
            }
            tokio::time::sleep(ASK_AGAIN + began.elapsed().min(TIMEOUT) / 32).await;
        };
        let Some(Record::Begin(begin)) = Record::read(&first) else {
            return Err(Error::Failed(
                "the node's answer cannot be read; is this agent older than the nodes?".into(),
            ));
        };
        let own = self.session_dir.journal(self.plan.epoch);
        if !own.metadata().is_ok_and(|meta| meta.len() >= first.len() as u64) {
            tokio::fs::write(own, first).await?;
        }
        self.plan.person = begin.person;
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
            next = blocking(move || after(&path)).await?.filter(|before| before.epoch < part.epoch);
        }
        let (session_dir, plan) = (self.session_dir.clone(), self.plan.clone());
        self.sessions
            .heavy(move || {
                journal::lay_out(&session_dir, &plan)?;
                Ok(Journal::open(&session_dir, &plan)?)
            })
            .await
    }

    /// Finds or creates the work tree; returns whether it is the one that the last session run left.
    async fn tree(&mut self, journal: &Journal) -> Result<bool, Error> {
        let workspace = Workspace::try_from(self.plan.workspace).unwrap_or_default();
        // Isolated users share a directory only when they ask for that.
        let in_place = workspace == Workspace::Path
            || (workspace == Workspace::Unspecified && self.plan.account.is_none());
        let worked = journal.before.as_ref().map(|before| before.epoch);
        let left =
            self.session_dir.plans().into_iter().find(|plan| Some(plan.epoch) == worked && plan.has_tree());
        let left = left.filter(|left| left.account == self.plan.account);
        if let Some(left) = left.filter(|left| in_place || self.session_dir.owns(&left.start.tree)) {
            self.plan.start.tree = left.start.tree;
            return Ok(true);
        }
        Box::pin(self.make_room()).await?;
        let (source, own, owner) =
            (self.plan.workdir.clone(), self.session_dir.tree(), self.session_dir.owner.clone());
        let branch = format!("stratavore/{}", self.plan.start.name);
        self.plan.start.tree.clone_from(&own);
        self.say_what_is_missing(journal);
        match journal.last.clone() {
            Some(mark) => self.restore(mark.checkpoint, worked.is_none().then_some(branch)).await?,
            None if workspace == Workspace::Scratch => blocking(move || owner.create_dir(own)).await?,
            None if !source.is_dir() => {
                self.gateway
                    .status_writer
                    .say(&format!("this host has no {}: fetching it", source.display()));
                let checkpoint: Checkpoint =
                    serde_json::from_slice(&self.gateway.ask(Call::Borrow(true)).await?.data)?;
                self.restore(checkpoint.clone(), Some(branch)).await?;
                self.records.push(Record::Checkpoint(Box::new(Mark {
                    turn: journal.turns,
                    why: Why::Start,
                    at_ms: now_ms(),
                    checkpoint,
                })));
            }
            None if in_place || self.sessions.check_tree(&source).is_err() => {
                self.plan.start.tree = source;
                return Ok(false);
            }
            None => {
                let made = self.sessions.heavy(move || owner.worktree(source, own, branch)).await;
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

    /// Moves the tree of an earlier session run out of the way. It is removed only if the store has all its files.
    async fn make_room(&self) -> Result<(), Error> {
        let own = self.session_dir.tree();
        let users: Vec<_> = self
            .session_dir
            .plans()
            .into_iter()
            .filter(|plan| plan.ready && plan.start.tree == own)
            .collect();
        // It is there if the last agent was killed in the middle of this.
        let moved = users.last().map(|last| own.with_extension(last.epoch.to_string()));
        let mut aside = moved.filter(|moved| moved.exists()).unwrap_or_default();
        if let Some(last) = users.last().filter(|last| last.has_tree()) {
            let stored = self.sessions.last_stored(self.session_dir, last.clone()).await;
            if !stored.is_ok_and(|checkpoint| checkpoint.left_out.is_empty()) {
                aside = own.with_extension(last.epoch.to_string());
                let (owner, from, to) = (self.session_dir.owner.clone(), own.clone(), aside.clone());
                blocking(move || owner.rename(from, to)).await?;
            }
        }
        for mut plan in users {
            plan.start.tree.clone_from(&aside);
            self.session_dir.save(&plan).await?;
        }
        let owner = self.session_dir.owner.clone();
        self.sessions.heavy(move || owner.remove_tree(own)).await
    }

    async fn restore(&mut self, checkpoint: Checkpoint, branch: Option<String>) -> Result<(), Error> {
        if !checkpoint.left_out.is_empty() {
            self.note(format!("not brought along: {}", checkpoint.left_out.join(", ")));
        }
        let (session_dir, status_writer) = (self.session_dir.clone(), self.gateway.status_writer.for_job());
        let target = Target {
            vault: session_dir.vault(),
            tree: session_dir.tree(),
            agent: session_dir.agent(),
            branch,
        };
        let restore = move |checkpoint| session_dir.owner.restore(target, checkpoint, status_writer);
        self.sessions.with_fetched(self.gateway, (self.session_dir, &self.plan), checkpoint, restore).await
    }

    fn say_what_is_missing(&mut self, journal: &Journal) {
        let Some(before) = &journal.before else { return };
        let Some(mark) = &journal.last else {
            return self
                .note("no checkpoint was stored: what the session has done to files is missing here".into());
        };
        if before.cut.is_none() || mark.why == Why::Work || mark.turn < journal.turns {
            let when = humantime::format_rfc3339_seconds(
                std::time::UNIX_EPOCH + Duration::from_millis(mark.at_ms.min(now_ms())),
            );
            let (turn, turns) = (mark.turn, journal.turns);
            self.note(format!(
                "its last host did not store the end: the files are those of {when}, after {turn} of {turns} turns; later changes are missing"
            ));
        }
    }

    async fn home(&mut self) -> Result<(), Error> {
        if !self.plan.home.is_empty() {
            let content = remote::get_all(self.gateway, &names::shared(&self.plan.project, &self.plan.home))
                .await?
                .pop();
            let (dir, owner) = (self.session_dir.agent(), self.session_dir.owner.clone());
            if let Err(error) = blocking(move || owner.install_home(content.unwrap_or_default(), dir)).await {
                self.note(format!("it goes on without your own settings: {error}"));
            }
        }
        if self.plan.start.kind == Kind::Command {
            Ok(())
        } else {
            memory::install(self.gateway, self.session_dir, &self.plan).await
        }
    }

    fn first_message(&mut self, journal: &Journal, stays: bool) {
        let summary = journal.reader.summary();
        let start = &mut self.plan.start;
        (start.dir, start.own_id, start.model) = (self.session_dir.agent(), summary.own_id, summary.model);
        let Some(before) = journal.before.as_ref().filter(|_| start.own_id.is_some()) else { return };
        let is_same_runner = self.plan.runner.starts_with(&before.runner);
        if is_same_runner {
            start.message = None;
        }
        if start.message.is_none() && before.cut.unwrap_or(summary.in_turn) {
            let doubt = if stays || before.cut.is_some() {
                ""
            } else {
                " Your last changes to files may be missing: check them."
            };
            let why = if self.plan.after_lack_of_memory { LACK_OF_MEMORY } else { "" };
            start.message = Some([if stays { INTERRUPTED } else { MOVED }, why, doubt].concat());
        } else if is_same_runner && start.mode == Mode::Task && before.by_itself {
            // `restart` and `--restart` of a finished task run it again, in a new conversation.
            (start.anew, start.session) = (true, uuid::Uuid::new_v4().to_string());
        }
    }
}

/// The point at which the journal in this file resumes the conversation.
fn after(path: &std::path::Path) -> Result<Option<Point>, Error> {
    let mut line = Vec::new();
    std::io::BufRead::read_until(&mut std::io::BufReader::new(std::fs::File::open(path)?), b'\n', &mut line)?;
    match Record::read(&line) {
        Some(Record::Begin(begin)) => Ok(begin.after),
        _ => Err(Error::Failed(format!("{} does not begin like a journal", path.display()))),
    }
}
