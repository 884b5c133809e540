//! Collects what a guarded session may read of its forge: the threads, their attachments, the issues that they refer to, and the logs of
//! failed jobs. It is read anew at each wake, and nothing of it is stored. Rule G4 decides whose text is in it.

use std::collections::BTreeSet;
use std::sync::Arc;

use stratavore_forge::text::Dialect;
use stratavore_forge::{
    Audience, CiJob, CiState, Error, Forge, Post, PostKind, Result, Thread, ThreadId, Time, text,
};
use stratavore_journal::publishing::image_extension;

use crate::contribution::Contribution;
use crate::events::trust::{Author, Trust, speakers, text_digest};
use crate::facts::Setting;
use crate::messages::{file_name, for_model, job_name, paragraphs};
use crate::referred::Referred;

const LOG_BYTES_MAX: usize = 64 << 20;
const ATTACHMENT_BYTES_MAX: usize = 25 << 20;
/// Nothing further is fetched once the files have this size together.
const BYTES_MAX: usize = 200 << 20;
const ATTACHMENTS_MAX: usize = 30;
const LOGS_MAX: usize = 20;
const LINKED_MAX: usize = 5;
/// Of each thread, the newest are searched for attachments.
const POSTS_MAX: usize = 100;

/// Takes the materials one by one.
pub trait Sink: Send {
    fn file(&mut self, name: String, content: Vec<u8>) -> impl Future<Output = Result<()>> + Send;
    /// What is missing and why, for both the model and the thread.
    fn omission(&mut self, text: String) -> impl Future<Output = Result<()>> + Send;
}

struct Collector<'a, S> {
    forge: &'a dyn Forge,
    dialect: Dialect,
    trust: Trust<'a>,
    all: &'a [Arc<Contribution>],
    referred: &'a [Referred],
    sink: &'a mut S,
    /// The lines of `README.md`.
    index: Vec<String>,
    bytes: usize,
    logs: usize,
    /// Each address, with what to call it.
    attachments: Vec<(String, String)>,
    references: Vec<ThreadId>,
}

/// Those of its head, and the failures of a merge queue.
pub(crate) async fn jobs_of(forge: &dyn Forge, contribution: &Contribution) -> Result<Vec<CiJob>> {
    let head = &contribution.notes.head;
    let mut jobs = forge.ci_jobs(&head.commit).await?;
    if head.ci.was_queued
        && let Some(commit) = forge.queued_commit(contribution.status.number).await?
    {
        let failed = forge.ci_jobs(&commit).await?.into_iter().filter(|job| job.state == CiState::Failed);
        // Only queueing it again repeats them.
        jobs.extend(failed.map(|job| CiJob { run: None, ..job }));
    }
    Ok(jobs)
}

/// `all` are the project's contributions, which know the texts that writers have admitted.
///
/// # Errors
/// A thread or the list of jobs cannot be read, or the sink fails.
pub async fn collect(
    forge: &dyn Forge,
    setting: &Setting,
    contribution: &Contribution,
    all: &[Arc<Contribution>],
    sink: &mut impl Sink,
) -> Result<()> {
    let dialect = setting.dialect();
    let mut collector = Collector {
        forge,
        dialect,
        trust: Trust::new(&setting.forge),
        all,
        referred: &contribution.notes.threads.0,
        sink,
        index: Vec::new(),
        bytes: 0,
        logs: 0,
        attachments: Vec::new(),
        references: Vec::new(),
    };
    let mut read = BTreeSet::new();
    let own = Vec::from_iter(contribution.origin().into_iter().chain(contribution.pull_request()));
    let referred = Vec::from_iter(collector.referred.iter().map(|thread| thread.id));
    for &id in own.iter().chain(&referred) {
        if !read.insert(dialect.key(id)) {
            continue;
        }
        let Some(thread) = collector.read(id).await? else { continue };
        if thread.audience == Audience::Confidential
            || (thread.audience != Audience::Usual && !own.contains(&id))
        {
            collector.omit_confidential(id).await?;
            continue;
        }
        collector.add_thread(&thread).await?;
        if let Some(request) = thread.pull_request.as_ref().filter(|_| thread.is_open()) {
            let is_own = request.head == contribution.notes.head.commit;
            let jobs = if is_own {
                jobs_of(forge, contribution).await?
            } else {
                forge.ci_jobs(&request.head).await?
            };
            collector.add_jobs(id, &jobs).await?;
        }
    }
    // What those refer to in turn is not followed.
    let mut linked = std::mem::take(&mut collector.references);
    linked.retain(|id| read.insert(dialect.key(*id)));
    let more = linked.drain(..linked.len().saturating_sub(LINKED_MAX)).count();
    collector
        .index
        .extend((more > 0).then(|| format!("{more} earlier references to other threads are not followed.")));
    for id in linked {
        let number = id.number;
        match collector.read(id).await? {
            // The answer goes to the thread that refers to it, which may have more readers.
            Some(thread) if thread.audience != Audience::Usual => collector.omit_confidential(id).await?,
            Some(thread) if collector.admitted_until(&thread).is_some() => {
                collector.add_thread(&thread).await?
            }
            Some(_) => collector
                .omit(format!(
                    "the agent did not receive issue {number}, since nobody with write access has written \
                         or admitted it"
                ))
                .await?,
            None => {}
        }
    }
    collector.add_attachments().await?;
    let index =
        format!("# From the forge, as it was when this run began\n\n- {}\n", collector.index.join("\n- "));
    sink.file("README.md".into(), index.into()).await
}

impl<S: Sink> Collector<'_, S> {
    async fn add(&mut self, name: String, what: String, content: Vec<u8>) -> Result<()> {
        self.bytes += content.len();
        self.index.push(format!("{name}: {what}"));
        self.sink.file(name, content).await
    }

    async fn omit(&mut self, text: String) -> Result<()> {
        self.index.push(format!("missing: {text}"));
        self.sink.omission(text).await
    }

    async fn omit_confidential(&mut self, id: ThreadId) -> Result<()> {
        self.omit(format!("the agent did not receive issue {}, since that is confidential", id.number)).await
    }

    async fn read(&mut self, id: ThreadId) -> Result<Option<Thread>> {
        let thread = match self.forge.thread(id).await {
            Err(Error::Gone(_) | Error::Refused(_)) => {
                self.index.push(format!("{} does not exist, or cannot be read.", self.dialect.reference(id)));
                return Ok(None);
            }
            thread => thread?,
        };
        self.trust.ask_about(self.forge, speakers(&thread)).await?;
        Ok(Some(thread))
    }

    /// `None` if the thread's own text is withheld. Otherwise, the time up to which what was attached to it counts.
    fn admitted_until(&self, thread: &Thread) -> Option<Time> {
        if self.trust.admits(&thread.author) {
            return Some(Time::MAX);
        }
        let admissions = self
            .all
            .iter()
            .filter(|row| row.origin() == Some(thread.id))
            .filter_map(|row| row.notes.admitted.as_ref())
            .chain(self.referred.iter().filter(|one| one.id == thread.id).map(|one| &one.admitted));
        admissions.filter(|admitted| admitted.digest == text_digest(thread)).map(|admitted| admitted.at).max()
    }

    async fn add_thread(&mut self, thread: &Thread) -> Result<()> {
        let reference = self.dialect.reference(thread.id);
        let mut parts = Vec::new();
        if let Some(until) = self.admitted_until(thread) {
            let author = self.trust.author(&thread.author);
            parts.push(for_model::opening(thread, author, self.dialect));
            if !self.trust.is_self(&thread.author.login) || thread.pull_request.is_none() {
                let admitted = (author == Author::Reader).then(|| text::admitted(&thread.body).markdown);
                let shown = admitted.as_deref().unwrap_or(&thread.body);
                let post = Post { thread: thread.id, kind: PostKind::Opening };
                self.search(post, &thread.body, shown, until).await?;
            }
        } else {
            parts.push(format!(
                "[Stratavore] The present text of {reference} and its attachments are withheld, since no \
                 writer has admitted it. You were sent the admitted text."
            ));
        }
        parts.extend(thread.pull_request.as_ref().filter(|request| !request.is_from_fork).map(|request| {
            text::plain(&format!(
                "[Stratavore] It goes from {} at {} into {}.",
                request.branch, request.head, request.base
            ))
        }));
        let mut events = Vec::from_iter(thread.events.iter().filter(|event| self.trust.admits(&event.by)));
        parts.extend(events.iter().filter_map(|event| for_model::event(event, self.trust.author(&event.by))));
        parts.extend(for_model::withheld(self.trust.withheld(thread)));
        parts.extend(for_model::internal_notes(thread));
        // The model must not have anything fetched by writing about it.
        events.retain(|event| !self.trust.is_by_cluster(event));
        let posts = Vec::from_iter(events.into_iter().flat_map(|event| event.posts()));
        let (older, newer) = posts.split_at(posts.len().saturating_sub(POSTS_MAX));
        self.index.extend((!older.is_empty()).then(|| {
            format!("Attachments of the first {} comments of {reference} are left out.", older.len())
        }));
        for &(kind, text) in newer {
            self.search(Post { thread: thread.id, kind }, text, text, Time::MAX).await?;
        }
        self.add(
            format!("thread-{}.md", self.dialect.key(thread.id)),
            format!("{reference}, with its comments and reviews"),
            paragraphs(parts).into(),
        )
        .await
    }

    /// Notes what an admitted text shows or refers to. `markdown` is the part of `original` that counts.
    async fn search(&mut self, post: Post, original: &str, markdown: &str, until: Time) -> Result<()> {
        self.references.extend(text::references(markdown, &self.trust.forge.login.repository));
        let mut listed = match self.forge.attachments(post).await {
            Err(Error::Gone(_)) => Vec::new(),
            listed => listed?,
        };
        if listed.extract_if(.., |file| file.created_at > until).count() > 0 {
            self.omit(format!(
                "the agent did not receive what was attached to issue {} after a writer had admitted it",
                post.thread.number
            ))
            .await?;
        }
        // A page does not list a file that the text embeds, even in a collapsed block.
        listed.retain(|file| {
            let id = file.url.rsplit('/').next().unwrap_or_default();
            markdown.contains(id) || !original.contains(id)
        });
        // A reader can rename a file at any time.
        let listed = listed
            .into_iter()
            .map(|file| (file.url.clone(), if until == Time::MAX { file.name } else { file.url }));
        let linked = text::links(markdown).into_iter().filter_map(|link| {
            let url = self.forge.attachment_url(&link.url).or_else(|| link.is_image.then_some(link.url))?;
            Some((url.clone(), url))
        });
        for (url, name) in listed.chain(linked) {
            if self.attachments.len() <= ATTACHMENTS_MAX
                && self.attachments.iter().all(|(known, _)| *known != url)
            {
                // A page shows no address, so that must not pass for a sentence.
                let name =
                    if name == url { name.split_whitespace().next().unwrap_or_default() } else { &name };
                self.attachments.push((url, format!("{:.200}", text::plain(name).replace(['\n', '`'], "_"))));
            }
        }
        Ok(())
    }

    async fn add_attachments(&mut self) -> Result<()> {
        for (at, (url, name)) in std::mem::take(&mut self.attachments).into_iter().enumerate() {
            if at >= ATTACHMENTS_MAX || self.bytes >= BYTES_MAX {
                return self
                    .omit(format!("the agent received only the first {at} images and attachments"))
                    .await;
            }
            match self.forge.download(&url, ATTACHMENT_BYTES_MAX).await {
                Ok(content) => {
                    let named = name
                        .rsplit_once('.')
                        .map(|(_, end)| end)
                        .filter(|end| end.len() <= 5 && end.chars().all(|c| c.is_ascii_alphanumeric()));
                    let unnamed = if str::from_utf8(&content).is_ok() { "txt" } else { "bin" };
                    let file = format!(
                        "attachment-{}.{}",
                        at + 1,
                        image_extension(&content).or(named).unwrap_or(unnamed)
                    );
                    self.add(
                        file,
                        if url.starts_with(&name) { name } else { format!("{name} ({url:.200})") },
                        content,
                    )
                    .await?;
                }
                Err(error) => self.omit(format!("the agent did not receive `{name}`: {error}")).await?,
            }
        }
        Ok(())
    }

    async fn add_jobs(&mut self, id: ThreadId, jobs: &[CiJob]) -> Result<()> {
        let reference = self.dialect.reference(id);
        if jobs.is_empty() {
            return Ok(());
        }
        let list = paragraphs(
            jobs.iter().map(|job| format!("{:?}:\n{}", job.state, for_model::quoted(&for_model::job(job)))),
        );
        self.add(
            format!("ci-{}.md", self.dialect.key(id)),
            format!("the jobs of CI on {reference}"),
            list.into(),
        )
        .await?;
        for job in jobs {
            let Some(source) =
                job.log.as_ref().filter(|_| matches!(job.state, CiState::Failed | CiState::Cancelled))
            else {
                continue;
            };
            if self.logs >= LOGS_MAX || self.bytes >= BYTES_MAX / 2 {
                return self
                    .omit(format!("the agent received only the first {} logs of failed jobs", self.logs))
                    .await;
            }
            self.logs += 1;
            let name = job_name(job);
            match self.forge.log(source, LOG_BYTES_MAX).await {
                Ok(log) => {
                    if log.is_cut {
                        self.omit(format!(
                            "the agent received only the last {} MiB of the log of {name}",
                            LOG_BYTES_MAX >> 20
                        ))
                        .await?;
                    }
                    self.add(
                        format!("job-{}-{}.log", self.logs, file_name(&name)),
                        format!("the log of {name} on {reference}"),
                        log.text.into(),
                    )
                    .await?;
                }
                // It may never have begun.
                Err(_) if job.state == CiState::Cancelled => {
                    self.index.push(format!("The cancelled job {name} has no log that can be read."))
                }
                Err(error) => {
                    self.omit(format!("the agent did not receive the log of {name}: {error}")).await?
                }
            }
        }
        Ok(())
    }
}
