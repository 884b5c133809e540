//! Follows sessions until they end, with a line on stderr for each step. It only reads what the cluster has stored, so it goes on
//! through elections and moves, and ending it changes nothing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stratavore_adapter::answer::{Answer, is_feedback};
use stratavore_journal::publishing::RULE_NOTE_MARK;
use stratavore_proto::CheckStatus;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{ConversationMessage, GetConversationRequest, Session};

use super::chat::{self, Turn};
use super::questions::Questions;
use crate::app::App;
use crate::cmd::{describe, explain};
use crate::errors::{Exit, Result};
use crate::filter::one_line;
use crate::view::style::{QUIET, paint};
use crate::{client, cluster_reads, session, view};

/// The first looks come sooner, for a task that ends at once.
const PAUSES: std::ops::Range<Duration> = Duration::from_millis(200)..Duration::from_secs(1);
/// Every launch is pending for a moment.
const USUAL_WAIT: Duration = Duration::from_secs(2);
/// A setup or a check that takes longer shows its newest line of output this often.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// One that prints nothing is said to be running this often.
const HEARTBEAT: Duration = Duration::from_mins(1);
/// How long after an outage a session may be unknown or `found`. A restored cluster learns of it from its host.
const RETURN_TIME: Duration = Duration::from_mins(2);
const OUTPUT_LINES_READ: u64 = 20;
/// The host begins its own lines in a session's output with this.
const OWN_PREFIX: &str = "stratavore: ";
const LINE_CHARS_MAX: usize = 100;
/// The cost is shown again when it has grown by a fifth, and by at least this many millionths of a dollar.
const COST_STEP_MIN: u64 = 100_000;
const WEAK_FENCE_WARNING: &str =
    "warning: if its host crashes, this task will not continue by itself; `stratavore doctor` says why";

#[derive(Debug, Default)]
pub(crate) struct Followed {
    pub(crate) session: Session,
    /// For a chat, which does not end with its turn.
    pub(crate) turn: Option<Turn>,
    /// What the model has said last.
    pub(crate) last_words: Option<String>,
    pub(crate) answer: Answer,
    /// Says that somebody else pays for the caller's message.
    pub(crate) billing_note: Option<String>,
    /// No last screen has shown `answer`.
    is_answer_unread: bool,
    /// Set while the conversation so far is skipped.
    is_catching_up: bool,
    cursor: String,
    messages_seen: usize,
    status: Option<String>,
    notes: BTreeSet<String>,
    /// The last lines of output at the last look.
    output: Vec<String>,
    /// When a line was last shown, since the beginning of [`follow`].
    last_shown: Duration,
    /// The cost that was last shown, in millionths of a dollar.
    cost_shown: u64,
    /// Since the beginning of [`follow`].
    silent_since: Duration,
    is_over: bool,
}

/// Prints its text if it is dropped before [`Self::cancel`], as by Ctrl-C.
pub(crate) struct OnInterrupt(Option<String>);

impl OnInterrupt {
    pub(crate) fn say(text: String) -> Self {
        Self(Some(text))
    }

    pub(crate) fn cancel(mut self) {
        self.0 = None;
    }
}

impl Drop for OnInterrupt {
    fn drop(&mut self) {
        self.0.iter().for_each(|text| view::print_message(&format!("\n{text}")));
    }
}

impl Followed {
    pub(crate) fn new(session: Session) -> Self {
        Self { session, ..Self::default() }
    }

    /// Leaves out what the session has done so far.
    pub(crate) async fn from_now_on(app: &App, session: Session) -> Result<Self> {
        let mut followed = Self { is_catching_up: true, ..Self::new(session) };
        followed.new_messages(app).await?;
        followed.is_catching_up = false;
        followed.is_answer_unread = session::latest_report(&followed.session).task
            && followed.session.result.as_ref().is_none_or(|result| result.outcome == "stopped");
        Ok(followed)
    }

    /// Also leaves out what its current run has said at its start, which may be about an earlier push.
    pub(crate) fn skip_start_notes(&mut self) {
        let start = session::latest_report(&self.session).start.filter(|_| self.session.live);
        self.notes.extend(start.unwrap_or_default().notes);
    }

    async fn new_messages(&mut self, app: &App) -> Result<Vec<ConversationMessage>> {
        let mut all = Vec::new();
        let mut cursor = self.cursor.clone();
        let mut position = self.messages_seen;
        loop {
            let request =
                GetConversationRequest { session: self.session.id.clone(), cursor, ..Default::default() };
            let call = async |channel| client::page(channel).get_conversation(request.clone()).await;
            let page = Box::pin(app.client()?.read("read the conversation", call)).await?;
            if page.reset {
                position = 0;
                all.clear();
            }
            let known = self.messages_seen.saturating_sub(position);
            position += page.messages.len();
            all.extend(page.messages.into_iter().skip(known));
            cursor = page.cursor;
            if !page.more {
                break;
            }
        }
        self.cursor = cursor;
        self.messages_seen = position;
        all.iter().for_each(|message| self.see(message));
        if let Some(last) = all.iter().rfind(|message| ["agent", "person"].contains(&message.role.as_str())) {
            self.last_words = (last.role == "agent").then(|| last.text.clone());
        }
        Ok(all)
    }

    /// A user's message begins a new report, so a report that nobody has seen is printed first.
    fn see(&mut self, message: &ConversationMessage) {
        if message.role == "person"
            && !is_feedback(&message.text)
            && std::mem::take(&mut self.is_answer_unread)
            && let Some(report) = self.answer.report(usize::MAX)
        {
            let quoted = view::session::sanitized(report.as_bytes()).trim_end().replace('\n', "\n  | ");
            view::print_message(&format!(
                "before the next message, {} said:\n  | {quoted}",
                self.session.name
            ));
        }
        self.is_answer_unread |= message.role == "agent" && !self.is_catching_up;
        self.answer.see(&message.role, &message.text);
    }

    /// Returns what is new.
    async fn look(&mut self, app: &App, elapsed: Duration) -> Result<Vec<String>> {
        let known_loss = session::latest_report(&self.session).missing;
        self.session = session::get(app, &self.session.id).await?;
        let is_over = match &mut self.turn {
            Some(turn) if self.session.live => turn.is_over(&self.session, Instant::now()),
            _ => !self.session.live && !is_being_stored(app, &self.session).await?,
        };
        let status = match self.session.state() {
            // The setup task's own steps are shown instead.
            SessionState::Pending if view::change::reason_kind(&self.session) == "setup" => None,
            SessionState::Pending if elapsed >= USUAL_WAIT => Some(format!(
                "waiting: {}",
                explain::fetch_explanation(app, &self.session.runner).await?.summary
            )),
            _ => status_of(&self.session),
        };
        let messages = self.new_messages(app).await?;
        let notes = session::latest_report(&self.session)
            .start
            .filter(|_| self.session.live)
            .unwrap_or_default()
            .notes;
        let notes = notes.into_iter().chain(self.session.has_weak_fence.then(|| WEAK_FENCE_WARNING.into()));
        let mut lines = Vec::from_iter(notes.filter(|note| self.notes.insert(note.clone())));
        lines.extend(
            Some(session::latest_report(&self.session).missing)
                .filter(|loss| !loss.is_empty() && *loss != known_loss),
        );
        lines.extend(messages.into_iter().filter_map(|message| match message.role.as_str() {
            "tool" => Some(shortened(&message.text)),
            "note" => message.text.strip_prefix(RULE_NOTE_MARK).map(String::from),
            _ => None,
        }));
        lines.extend(self.new_cost());
        if status.is_some() && status != self.status {
            lines.extend(status.clone());
            self.status = status;
        }
        if !lines.is_empty() {
            self.silent_since = elapsed;
        } else if elapsed >= self.silent_since + SILENCE_MAX {
            self.silent_since = elapsed;
            lines.extend(self.new_output(app, elapsed).await.unwrap_or_default());
        }
        if !lines.is_empty() {
            self.last_shown = elapsed;
        }
        self.is_over = is_over;
        Ok(lines)
    }

    fn new_cost(&mut self) -> Option<String> {
        let next = self.cost_shown.saturating_add((self.cost_shown / 5).max(COST_STEP_MIN));
        self.cost_shown = self.session.cost_micro_usd.filter(|cost| self.session.live && *cost >= next)?;
        let limit = self
            .session
            .cost_limit_micro_usd
            .map(|limit| format!(" of {}", view::report::format_cost(limit)));
        let amount = view::report::format_cost(self.cost_shown) + &limit.unwrap_or_default();
        Some(if self.session.is_extrapolated {
            format!("charged to budgets so far: {amount} (estimated from an earlier model, with a margin)")
        } else if self.session.is_unpriced {
            format!(
                "charged to budgets so far: {amount} (at the highest listed prices, because a model has no price)"
            )
        } else {
            format!("cost so far: {amount}")
        })
    }

    /// `None` unless the setup or the checks are running.
    async fn new_output(&mut self, app: &App, elapsed: Duration) -> Option<Vec<String>> {
        let report = session::latest_report(&self.session);
        let is_starting = report.start.is_some_and(|start| !start.waits_for.is_empty());
        if !is_starting && report.checks?.state() != CheckStatus::Running {
            return None;
        }
        let read = cluster_reads::fetch_last_output(app, &self.session.runner, OUTPUT_LINES_READ);
        let output = view::session::sanitized(Box::pin(read).await.ok()?.as_bytes());
        let mut output =
            Vec::from_iter(output.lines().map(str::trim).filter(|line| !line.is_empty()).map(String::from));
        if !is_starting {
            drop_earlier_rounds(&mut output);
        }
        let mut lines = progress_lines(&self.output, &output);
        self.output = output;
        if lines.is_empty() && elapsed >= self.last_shown + HEARTBEAT {
            lines.push(heartbeat(&self.output));
        }
        Some(lines)
    }
}

/// A failure has its result before its files are stored.
async fn is_being_stored(app: &App, session: &Session) -> Result<bool> {
    if session.runner.is_empty() || session::latest_report(session).closed {
        return Ok(false);
    }
    match describe::fetch_runner(app, &session.runner).await {
        Err(failure) if failure.exit_status() == Exit::NotFound => Ok(false),
        // The session is read again if it was stored in between.
        found => Ok(found?
            .runner
            .is_some_and(|runner| runner.outcome == "storing" || runner.ended_at_unix_ms == 0)
            || session::latest_report(&session::get(app, &session.id).await?).closed),
    }
}

/// The steps before the agent's last words are those of earlier checks.
fn drop_earlier_rounds(output: &mut Vec<String>) {
    output.drain(..output.iter().rposition(|line| !line.starts_with(OWN_PREFIX)).unwrap_or(0));
}

/// The host's newest steps between two looks at the output, and its last line. That is labelled, so that it is not mistaken for a step.
fn progress_lines(before: &[String], now: &[String]) -> Vec<String> {
    const STEPS_MAX: usize = 3;
    let known = (0..=now.len()).rev().find(|count| before.ends_with(&now[..*count])).unwrap_or(0);
    let Some((last, earlier)) = now[known..].split_last() else { return Vec::new() };
    let own = earlier.iter().filter_map(|line| line.strip_prefix(OWN_PREFIX));
    // An indented line is quoted text, and the colon before it would lead to nothing.
    let steps = Vec::from_iter(own.filter(|line| !line.starts_with(' ') && !line.ends_with(':')));
    let steps =
        steps[steps.len().saturating_sub(STEPS_MAX)..].iter().map(|step| format!("  {}", shortened(step)));
    let last = format!("  still running; last output: {}", shortened(last.trim_start_matches(OWN_PREFIX)));
    steps.chain([last]).collect()
}

/// Names the running check, since a check's own output is not shown.
fn heartbeat(output: &[String]) -> String {
    match output.last().and_then(|line| line.strip_prefix(OWN_PREFIX)?.strip_prefix("checking: ")) {
        Some(check) => format!("  still checking: {}", shortened(check)),
        None => "  still running".into(),
    }
}

fn shortened(text: &str) -> String {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    if line.chars().count() > LINE_CHARS_MAX { format!("{line:.LINE_CHARS_MAX$}…") } else { line }
}

fn status_of(session: &Session) -> Option<String> {
    let report = session::latest_report(session);
    let checks = report.checks.unwrap_or_default();
    let start = report.start.map(|start| start.waits_for).filter(|phase| !phase.is_empty());
    match (session.state(), checks.state()) {
        _ if session.wait.is_some() => session.wait.clone(),
        _ if !session.live => None,
        (SessionState::Lost, _) => Some(format!("host {} is not responding", session.host)),
        (SessionState::Paused, _) => Some(format!("paused until `stratavore unpause {}`", session.name)),
        (SessionState::Throttled, _) => Some("waiting for the model's provider".into()),
        (SessionState::Parked, _) => Some(format!("parked: {}", report.detail)),
        (SessionState::Pending, _) => None,
        _ if start.is_some() => start,
        // Its question is shown instead.
        (SessionState::Waiting, _) => None,
        (_, CheckStatus::Running) => Some("running the checks".into()),
        (_, CheckStatus::Fixing) => {
            let failed =
                checks.results.iter().find(|check| !check.failure.is_empty() && !check.is_explained)?;
            Some(format!(
                "`{}` {}, so the agent is working on a fix (round {})",
                shortened(failed.name.as_ref().unwrap_or(&failed.command)),
                failed.failure,
                checks.round
            ))
        }
        (SessionState::Working, CheckStatus::Unknown) => Some(format!("working on {}", session.host)),
        _ => None,
    }
}

/// Returns when all are over. An outage of the cluster is said and waited out.
pub(crate) async fn follow(app: &App, all: &mut [Followed], questions: &mut Questions) -> Result<()> {
    let began = Instant::now();
    let mut is_cut_off = false;
    let mut last_outage = None::<Instant>;
    all.iter_mut().for_each(|one| one.is_over = false);
    let mut setup = None;
    loop {
        let looked = Box::pin(async {
            look_at_setup(app, all, &mut setup, questions, began).await?;
            look_at_all(app, all, questions, began).await
        })
        .await;
        let may_return = last_outage.is_some_and(|at| at.elapsed() < RETURN_TIME);
        match looked {
            Ok(()) => is_cut_off = false,
            Err(failure) if may_return && failure.exit_status() == Exit::NotFound => {
                if std::mem::take(&mut is_cut_off) {
                    print_step(
                        began,
                        "the cluster is back without the session; waiting for its host to report it",
                    );
                }
            }
            Err(failure) if !chat::is_transient(&failure) => return Err(failure),
            Err(_) => {
                last_outage = Some(Instant::now());
                if !std::mem::replace(&mut is_cut_off, true) {
                    print_step(began, "the cluster is not responding; trying again");
                }
            }
        }
        for one in all.iter_mut().filter(|one| may_return && one.session.state() == SessionState::Found) {
            one.is_over = false;
        }
        if all.iter().all(|one| one.is_over) {
            return Ok(());
        }
        questions.wait(app, (began.elapsed() / 20).clamp(PAUSES.start, PAUSES.end)).await?;
    }
}

/// Shows the steps and the questions of the setup task that one of `all` waits for, and what has come of it.
async fn look_at_setup(
    app: &App,
    all: &[Followed],
    setup: &mut Option<Followed>,
    questions: &mut Questions,
    began: Instant,
) -> Result<()> {
    let awaited = all.iter().find_map(|one| one.session.awaited_setup.as_ref());
    if let Some(id) = awaited.filter(|id| setup.as_ref().is_none_or(|known| known.session.id != **id)) {
        *setup = Some(Followed::new(session::get(app, id).await?));
    }
    let Some(setup) = setup.as_mut().filter(|setup| !setup.is_over) else { return Ok(()) };
    questions.look(app, &setup.session.id).await?;
    if questions.is_asking() {
        return Ok(());
    }
    let mut lines = setup.look(app, began.elapsed()).await?;
    if setup.is_over {
        lines.extend(view::setup::conclusion(&setup.session));
        if session::latest_report(&setup.session).output_tokens > 0 {
            let report = Box::pin(super::report::gather(app, &setup.session, &[&setup.session])).await;
            lines.push(format!("cost: {}", report.cost_text()));
        }
    }
    for line in lines {
        print_step(began, &format!("{}: {line}", setup.session.name));
    }
    Ok(())
}

async fn look_at_all(
    app: &App,
    all: &mut [Followed],
    questions: &mut Questions,
    began: Instant,
) -> Result<()> {
    let has_several = all.len() > 1;
    for one in all.iter_mut().filter(|one| !one.is_over) {
        questions.look(app, &one.session.id).await?;
        if !questions.is_asking() {
            for line in one.look(app, began.elapsed()).await? {
                print_step(began, &if has_several { format!("{}: {line}", one.session.name) } else { line });
            }
        }
    }
    Ok(())
}

fn print_step(began: Instant, text: &str) {
    let seconds = began.elapsed().as_secs();
    let time = format!("{:>3}:{:02}", seconds / 60, seconds % 60);
    view::print_message(&format!("{}  {}", paint(QUIET, &time), one_line(text)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_of_earlier_checks_are_not_shown_late() {
        let output = ["stratavore: the checks are stopped", "Done.", "stratavore: a", "stratavore: b"];
        let mut output = Vec::from(output.map(String::from));
        drop_earlier_rounds(&mut output);
        assert_eq!(progress_lines(&[], &output), ["  a", "  still running; last output: b"]);
    }

    #[test]
    fn a_long_check_is_named_while_it_runs() {
        for (last, expected) in [
            ("stratavore: checking: pytest", "  still checking: pytest"),
            ("checking: what a setup prints", "  still running"),
        ] {
            assert_eq!(heartbeat(&[last.into()]), expected);
        }
        assert_eq!(heartbeat(&[]), "  still running");
    }

    #[test]
    fn output_is_labelled_so_that_it_does_not_look_like_a_step() {
        let lines = |text: &str| Vec::from_iter(text.lines().map(String::from));
        let first = "stratavore: checking: a";
        for (before, now, expected) in [
            ("", "added 3 packages\nnpm notice", "  still running; last output: npm notice"),
            ("", first, "  still running; last output: checking: a"),
            (first, first, ""),
            ("", "stratavore: the file:\nstratavore:   checks: a\nb", "  still running; last output: b"),
            ("", "", ""),
            (
                first,
                &format!("{first}\nstratavore: they run again\n{first}"),
                "  they run again\n  still running; last output: checking: a",
            ),
        ] {
            assert_eq!(progress_lines(&lines(before), &lines(now)), lines(expected), "{now:?}");
        }
    }
}
