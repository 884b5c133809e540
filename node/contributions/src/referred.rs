//! The issues and pull requests that a person's own request refers to. The request admits them as a label would (rule G4).

use serde::{Deserialize, Serialize};
use stratavore_forge::text::{self, Dialect, Intent, Named};
use stratavore_forge::{
    Audience, Error, Forge, Post, PostKind, Result, Thread, ThreadId, parse_repository_url,
};
use stratavore_journal::publishing::{FORGE_DIR, STATEMENT_FILE};

use crate::contribution::{Admitted, Contribution};
use crate::events::trust::{Author, Trust, speakers, text_digest};
use crate::facts::Setting;
use crate::messages::{for_model, paragraphs};

/// For one request.
const THREADS_MAX: usize = 5;
/// For one session. The newest are kept.
const KEPT_MAX: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Referred {
    pub(crate) id: ThreadId,
    /// The session's pull request is to close it.
    pub(crate) closes: bool,
    pub(crate) admitted: Admitted,
}

/// What all requests to a session have referred to. Its spec has them as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Threads(pub(crate) Vec<Referred>);

impl Threads {
    #[must_use]
    pub fn of_spec(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    #[must_use]
    pub fn to_spec(&self) -> String {
        if self.is_empty() { String::new() } else { serde_json::json!(self).to_string() }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Later work does not close again what `merged` was to close.
    pub fn follow_merge(&mut self, merged: &Contribution) {
        for thread in &mut self.0 {
            thread.closes &= merged.requested_issues().all(|id| id != thread.id);
        }
    }

    /// Adds the thread on which `earlier` was asked for, for a pull request that continues its work.
    pub fn add_origin_of(&mut self, earlier: &Contribution) {
        let notes = &earlier.notes;
        if let Some((id, admitted)) = earlier.origin().zip(notes.admitted.clone()) {
            let settles_all = notes.report.has_next_step || !notes.report.is_partial;
            let closes = settles_all && !notes.is_about_pull_request && !notes.began_closed;
            self.add(Referred { id, closes, admitted }, Intent::Unstated);
        }
    }

    fn add(&mut self, mut new: Referred, intent: Intent) {
        // Naming it again as background does not take back the request to settle it.
        let was_closing = self.0.extract_if(.., |old| old.id == new.id).any(|old| old.closes);
        new.closes |= was_closing && intent != Intent::Settle;
        self.0.push(new);
        self.0.drain(..self.0.len().saturating_sub(KEPT_MAX));
    }
}

/// Whether a request begins a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    First,
    FollowUp,
    /// The session is running. Its [`Threads`] and its copy of the forge change only when a run begins.
    WithinRun,
}

/// The threads that one request names.
#[derive(Debug)]
pub struct Request<'a> {
    setting: &'a Setting,
    named: Vec<Named>,
    occasion: Occasion,
}

/// What the model and the person are told of them.
#[derive(Debug, Default)]
pub struct Briefing {
    /// One for each thread that the model gets.
    texts: Vec<(ThreadId, String)>,
    pub notes: Vec<String>,
}

impl<'a> Request<'a> {
    /// `None` if `text` names no thread of the project.
    #[must_use]
    pub fn parse(text: &str, setting: &'a Setting, occasion: Occasion) -> Option<Self> {
        let login = &setting.forge.login;
        let host =
            |url: &String| Some(parse_repository_url(url)?.host_str()?.trim_start_matches("api.").to_owned());
        let hosts = Vec::from_iter([&login.api_url, &login.git_url].into_iter().filter_map(host));
        let mut named = text::named_threads(text, &login.repository, &hosts);
        if setting.dialect() == Dialect::GitHub {
            let mut numbers = std::collections::BTreeSet::new();
            named.retain(|one| numbers.insert(one.id.number));
        }
        (!named.is_empty()).then_some(Self { setting, named, occasion })
    }

    /// `None` if the session has got all of its threads before.
    #[must_use]
    pub fn apart_from(mut self, known: &Threads) -> Option<Self> {
        // GitHub and Gitea do not tell an issue's number from a pull request's.
        let is_by_number = self.setting.dialect() != Dialect::GitLab;
        let is_same = |old: ThreadId, new: ThreadId| old == new || (is_by_number && old.number == new.number);
        self.named.retain(|one| !known.0.iter().any(|old| is_same(old.id, one.id)));
        (!self.named.is_empty()).then_some(self)
    }

    /// For a person, such as `#7, !8`.
    #[must_use]
    pub fn names(&self) -> String {
        let names = self.named.iter().take(THREADS_MAX).map(|one| self.setting.dialect().reference(one.id));
        Vec::from_iter(names).join(", ")
    }

    /// Adds to `threads` those that the model gets. While the forge stays as it is, a second call has the same result.
    ///
    /// # Errors
    /// The forge does not answer.
    pub async fn read(&self, forge: &dyn Forge, threads: &mut Threads) -> Result<Briefing> {
        let dialect = self.setting.dialect();
        let mut briefing = Briefing::default();
        if self.named.len() > THREADS_MAX {
            briefing.notes.push(format!(
                "warning: the request names {} issues or pull requests, and the agent gets only the first {THREADS_MAX}",
                self.named.len()
            ));
        }
        let mut found = Vec::new();
        for Named { id, intent } in self.named.iter().take(THREADS_MAX) {
            let why = match forge.thread(*id).await {
                Ok(thread) if thread.audience == Audience::Usual => {
                    found.push((thread, *intent));
                    continue;
                }
                Ok(_) => "it is confidential",
                Err(Error::Gone(_) | Error::Refused(_)) => "it does not exist, or the bot cannot read it",
                Err(error) => return Err(error),
            };
            briefing
                .notes
                .push(format!("warning: the agent does not get {}, because {why}", dialect.reference(*id)));
        }
        let is_open_issue = |thread: &Thread| thread.is_open() && thread.pull_request.is_none();
        let candidates = found
            .iter()
            .filter(|(thread, intent)| is_open_issue(thread) && *intent != Intent::Background)
            .count();
        let is_the_subject = self.occasion == Occasion::First && candidates == 1;
        let mut trust = Trust::new(&self.setting.forge);
        for (thread, intent) in &found {
            trust.ask_about(forge, speakers(thread)).await?;
            let mut closes = is_open_issue(thread)
                && (*intent == Intent::Settle || (*intent == Intent::Unstated && is_the_subject));
            if self.occasion == Occasion::WithinRun && std::mem::take(&mut closes) {
                briefing.notes.push(format!(
                    "warning: the pull request will close {} only if you ask for that again once this run has ended",
                    dialect.reference(thread.id)
                ));
            }
            let rivals =
                if closes { forge.closing_pull_requests(thread.id.number).await? } else { Vec::new() };
            briefing.add(thread, &trust, closes, &rivals, dialect);
            let admitted = Admitted { digest: text_digest(thread), at: last_attached(forge, thread).await? };
            threads.add(Referred { id: thread.id, closes, admitted }, *intent);
        }
        Ok(briefing)
    }
}

/// What is attached later than this has not been admitted.
async fn last_attached(forge: &dyn Forge, thread: &Thread) -> Result<stratavore_forge::Time> {
    let files = match forge.attachments(Post { thread: thread.id, kind: PostKind::Opening }).await {
        Err(Error::Gone(_)) => Vec::new(),
        files => files?,
    };
    Ok(files.iter().map(|file| file.created_at).fold(thread.created_at, i64::max))
}

impl Briefing {
    fn add(&mut self, thread: &Thread, trust: &Trust<'_>, closes: bool, rivals: &[u64], dialect: Dialect) {
        let reference = dialect.reference(thread.id);
        let author = trust.author(&thread.author);
        let title = text::plain(&thread.title).replace('\n', " ");
        let (for_person, for_agent) = match &thread.pull_request {
            _ if closes => (
                "; a pull request with this work will close it".into(),
                format!(
                    " A pull request with your work will close it. If you settle only a part of it, say so, and state \
                     \"closes_issue\": false in {STATEMENT_FILE}."
                ),
            ),
            _ if !thread.is_open() => (", which is closed".into(), " It is closed.".into()),
            Some(request) if !request.is_from_fork => {
                let branch = text::plain(&request.branch);
                (
                    format!("; its changes are on the branch {branch}"),
                    format!(
                        " Its changes are on the branch {branch}, which need not be the one that you have."
                    ),
                )
            }
            _ => (String::new(), String::new()),
        };
        self.notes.push(format!("the agent gets {reference} \"{title:.100}\"{for_person}"));
        if author == Author::Reader && for_model::lacks_text(&thread.body, author) {
            self.notes.push(format!("warning: collapsed or hidden text of {reference} is left out, because its author has no write access"));
        }
        let withheld = trust.withheld(thread);
        if withheld > 0 {
            self.notes.push(format!(
                "comments on {reference} by people without write access are left out: {withheld}"
            ));
        }
        if let Some(rival) = rivals.last().map(|number| dialect.reference(ThreadId::pull_request(*number))) {
            self.notes.push(format!("warning: {rival} is open, and already says that it closes {reference}"));
        }
        let admitted =
            thread.events.iter().filter(|event| trust.admits(&event.by) && !trust.is_by_cluster(event));
        let lead = format!(
            "[Stratavore] The request refers to {reference}. Quoted text comes from the forge.{for_agent}"
        );
        let parts = [lead, for_model::opening(thread, author, dialect)]
            .into_iter()
            .chain(admitted.filter_map(|event| for_model::event(event, trust.author(&event.by))))
            .chain(for_model::withheld(withheld))
            .chain(for_model::internal_notes(thread));
        self.texts.push((thread.id, paragraphs(parts)));
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Each thread gets an equal share of `bytes_max`. One that is longer ends with the name of the file that has all of it.
    #[must_use]
    pub fn text(&self, bytes_max: usize, dialect: Dialect) -> String {
        let share = (bytes_max / self.texts.len().max(1)).saturating_sub(2);
        let fitted = |(id, text): &(ThreadId, String)| {
            if text.len() <= share {
                return Some(text.clone());
            }
            let rest =
                format!("\n\n[Stratavore] Read the rest in {FORGE_DIR}/thread-{}.md.", dialect.key(*id));
            let end = text.floor_char_boundary(share.checked_sub(rest.len())?);
            Some(format!("{}{rest}", &text[..end]))
        };
        paragraphs(self.texts.iter().filter_map(fitted))
    }
}

impl Contribution {
    /// For [`crate::materials`], which also serves a session that has no contribution.
    pub fn refer_to(&mut self, threads: Threads) {
        self.notes.threads = threads;
    }

    /// The issues that its pull request is to close, apart from the one on which it was asked for.
    pub(crate) fn requested_issues(&self) -> impl Iterator<Item = ThreadId> {
        // Otherwise the session's earlier pull request has had them.
        let is_first = self.notes.follows.is_none();
        let closing = self.notes.threads.0.iter().filter(move |thread| thread.closes && is_first);
        closing.map(|thread| thread.id).filter(|id| Some(*id) != self.origin())
    }

    /// What its description says of the threads. Each closing word applies to one issue only.
    pub(crate) fn referring_lines(&self, dialect: Dialect) -> String {
        let closed = Vec::from_iter(self.requested_issues());
        let named = self.notes.threads.0.iter().map(|thread| thread.id);
        let others = named.filter(|id| ![self.origin(), self.pull_request()].contains(&Some(*id)));
        let line = |id| {
            let words = if !closed.contains(&id) {
                "Refers to"
            } else if self.notes.report.is_partial {
                "Part of"
            } else {
                "Closes"
            };
            format!("{words} {}.", dialect.reference(id))
        };
        paragraphs(others.map(line))
    }
}
