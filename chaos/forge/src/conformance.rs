//! Tries what the product's client assumes on a real repository, with the bot's token. It leaves issues, pull requests, branches and a label.

mod person;
mod pushes;
mod reactions;
mod report;
mod stacks;
mod work_tree;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use stratavore_forge::{
    Access, AddressRule, CiState, Error, EventKind, Forge, Kind, Login, NewPullRequest, Place, Post,
    PostKind, Result, StatusState, Thread, ThreadId, Update, Upload, connect, locate,
};

use person::Person;
pub use report::Report;
use work_tree::{GitLogin, WorkTree};

use crate::now;

const NAME: &str = "stratavore-check";
/// One white pixel.
pub const PNG_BASE64: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGP4DwABAQEAsTj2FAAAAABJRU5ErkJggg==";
/// A forge may take a few seconds to show a write.
const LOOKS: usize = 10;

pub struct Target {
    pub url: String,
    pub token: String,
    /// Pushes the workflows on GitHub, so that `token` need not have that right.
    pub workflow_token: Option<String>,
    /// How long each step of CI may take.
    pub patience: Duration,
}

impl Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

struct Scratch {
    client: Arc<dyn Forge>,
    kind: Kind,
    access: Access,
    /// Begins the name of each branch.
    name: String,
    tree: WorkTree,
    person: Person,
    maintainer: Option<GitLogin>,
    patience: Duration,
}

struct Check<'a> {
    client: &'a dyn Forge,
    kind: Kind,
    login: String,
    pull: ThreadId,
    head: String,
    report: &'a mut Report,
}

impl Target {
    pub fn new(url: &str, token: &str) -> Self {
        Self {
            url: url.into(),
            token: token.into(),
            workflow_token: None,
            patience: Duration::from_secs(300),
        }
    }

    /// Prints a line for each assumption.
    pub fn check(&self) -> Report {
        self.run(async |scratch, report| {
            Box::pin(threads(scratch, report)).await?;
            Box::pin(branches(scratch, report)).await
        })
    }

    /// Only the part about pushes, merge methods and CI.
    pub fn check_branches(&self) -> Report {
        self.run(branches)
    }

    fn run(&self, parts: impl AsyncFnOnce(&Scratch, &mut Report) -> Result<()>) -> Report {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let mut report = Report::default();
        if let Err(error) =
            runtime.block_on(Box::pin(async { parts(&self.open().await?, &mut report).await }))
        {
            println!(
                "cannot go on: {error}\nnext: FORGE_TOKEN=TOKEN make check-forge REPO=https://HOST/OWNER/SCRATCH, which needs a first commit"
            );
            report.differences.push(error.to_string());
            report.skip("all that follows", "the check has stopped");
        }
        report.print_summary();
        report
    }

    async fn open(&self) -> Result<Scratch> {
        let address = locate(&self.url, None, None, AddressRule::OPERATOR).await?;
        let client = connect(&address, &Login::Token(self.token.clone()), AddressRule::OPERATOR)?;
        let access = client.access().await?;
        let login = client.git_login(true).await?;
        Ok(Scratch {
            kind: address.kind,
            name: format!("{NAME}-{}", now()),
            maintainer: self.workflow_token.clone().map(|token| (login.0.clone(), token)),
            tree: WorkTree::new(&address.git_url, login)?,
            person: Person::new(&address, &self.token)?,
            patience: self.patience,
            client,
            access,
        })
    }
}

async fn branches(scratch: &Scratch, report: &mut Report) -> Result<()> {
    pushes::merge_methods(scratch, report).await?;
    if scratch.kind == Kind::GitHub {
        pushes::workflow_scope(scratch, report)?;
    }
    reactions::check(scratch, report).await
}

async fn threads(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let (client, access) = (&*scratch.client, scratch.access.clone());
    let new = NewPullRequest {
        branch: scratch.name.clone(),
        base: access.default_branch,
        title: "A check".into(),
        body: "First.".into(),
    };
    let head = scratch.tree.commit(&scratch.tree.base, &[(&new.branch, "1\n2\n3\n4\n5\n6\n7\n8\n9\n")])?;
    scratch.tree.push(&head, &new.branch)?;
    let (number, page) = client.open_pull_request(&new).await?;
    report.pages.push(page);
    let pull = ThreadId::pull_request(number);
    let mut check = Check { client, kind: scratch.kind, login: access.login, pull, head, report };
    check.expect("the login lacks no right", Ok(access.lacks), Vec::is_empty);
    check.expect("the login counts as a writer", client.may_write(&check.login).await, |may| *may);
    check
        .expect("an unknown user does not", client.may_write("no-such-user-of-stratavore").await, |may| !may);
    check.expect("the account has an address", client.account().await, |account| account.email.contains('@'));
    check.works("the account's signing keys are read", client.signing_keys().await);
    check.works("the login's limitations are read", client.limitations().await);
    check.works("the default branch's rules are read", client.branch_rules(&new.base).await);
    check.works("so are those of a branch that does not exist", client.branch_rules("stratavore/none").await);
    check.expect(
        "a second pull request of the branch is refused",
        Ok(client.open_pull_request(&new).await),
        |second| matches!(second, Err(Error::Refused(_))),
    );
    check.expect(
        "it is found by its branch",
        client.pull_requests_from(&new.branch, access.now).await,
        |found| *found == [number],
    );
    check.works("the files that define CI are found", client.ci_files(&new.base).await);
    // On GitLab, no issue need have that number.
    if scratch.kind != Kind::GitLab {
        check.works("references to it are read", client.closing_pull_requests(number).await);
    }
    Box::pin(check.texts()).await?;
    Box::pin(check.reviews(&new.branch)).await?;
    Box::pin(check.ci_and_images()).await?;
    let head = client.branch_head(&new.branch).await?;
    Box::pin(stacks::check(scratch, &new.branch, &head, report)).await?;
    Box::pin(stacks::merged_parent(scratch, report)).await?;
    Box::pin(stacks::dependencies(scratch, report)).await?;
    report.skip(
        "labelled issues, requests for a review, and people's attachments",
        "these need a second account",
    );
    Ok(())
}

impl Check<'_> {
    fn expect<T: Debug>(&mut self, what: &str, found: Result<T>, holds: impl Fn(&T) -> bool) {
        self.report.expect(what, found, holds);
    }

    fn works<T: Debug>(&mut self, what: &str, found: Result<T>) {
        self.expect(what, found, |_| true);
    }

    async fn shows<T>(&mut self, what: &str, written: Result<T>, holds: impl Fn(&Thread) -> bool) {
        let mut thread = written.and(self.client.thread(self.pull).await);
        for _ in 0..LOOKS {
            if thread.as_ref().is_ok_and(|thread| !holds(thread)) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                thread = self.client.thread(self.pull).await;
            }
        }
        self.expect(what, thread, holds);
    }

    async fn twice(&self, update: Update) -> Result<()> {
        self.client.update(&update).await.and(self.client.update(&update).await)
    }

    async fn react(&mut self, what: &str, kind: PostKind) {
        self.works(
            &format!("{what} takes a reaction, also twice"),
            self.twice(Update::React(Post { thread: self.pull, kind })).await,
        );
    }

    /// The forge's time, once that is later than all that has been done.
    async fn later(&self) -> Result<i64> {
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(self.client.access().await?.now)
    }

    async fn is_change(&mut self, what: &str, since: i64) {
        let pull = self.pull;
        self.expect(
            &format!("{what} shows in the list of changes"),
            self.client.changes(since).await,
            |changes| changes.threads.iter().any(|(id, _)| *id == pull),
        );
    }

    async fn texts(&mut self) -> Result<()> {
        let Self { client, pull, .. } = *self;
        let number = pull.number;
        let login = self.login.clone();
        let is_draft = |thread: &Thread| thread.pull_request.as_ref().is_some_and(|request| request.is_draft);
        let id = client.comment(pull, "One").await?;
        let since = self.later().await?;
        let edited = EventKind::Comment("Two <!-- a marker -->".into());
        self.shows(
            "a comment keeps its marker, and its edit shows",
            client.edit_comment(pull, id, "Two <!-- a marker -->").await,
            |thread| thread.events.iter().any(|event| event.kind == edited && event.changed_at > event.at),
        )
        .await;
        self.is_change("an edited comment", since).await;
        self.shows("the description is edited", client.edit_description(number, "Second.").await, |thread| {
            thread.body == "Second."
        })
        .await;
        self.expect("that edit is noticed", client.may_be_edited_after(pull, since - 2).await, |is_edited| {
            *is_edited
        });
        self.shows(
            "a draft with a new title stays one",
            client.edit_title(number, "A new title").await,
            |thread| thread.title == "A new title" && is_draft(thread),
        )
        .await;
        self.shows("it is marked ready", client.mark_ready(number).await, |thread| !is_draft(thread)).await;
        self.shows("it becomes a draft again", client.mark_draft(number, "main").await, |thread| {
            thread.title == "A new title" && is_draft(thread)
        })
        .await;
        self.shows("it is ready again", client.mark_ready(number).await, |thread| !is_draft(thread)).await;
        for (what, update, kind) in [
            (
                "a label is set once, and names who has set it",
                Update::Label { number, name: NAME.into() },
                EventKind::Labelled(NAME.into()),
            ),
            (
                "so does an assignment",
                Update::Assign { number, login: login.clone() },
                EventKind::Assigned(login.clone()),
            ),
        ] {
            self.shows(what, self.twice(update).await, |thread| {
                thread.events.iter().filter(|event| event.kind == kind && event.by.login == login).count()
                    == 1
            })
            .await;
        }
        let commands = "/close\n\n/close";
        let written =
            client.comment(pull, commands).await.and(client.edit_description(number, commands).await);
        self.shows("a line with a slash is only text", written, |thread| {
            thread.is_open() && thread.body.matches("/close").count() == 2
        })
        .await;
        self.react("a pull request", PostKind::Opening).await;
        self.react("a comment", PostKind::Comment(id)).await;
        Ok(())
    }

    async fn reviews(&mut self, file: &str) -> Result<()> {
        let Self { client, pull, .. } = *self;
        let since = self.later().await?;
        let comments =
            [(Place { path: file.into(), lines: Some((3, 5)), ..Place::default() }, "These.".into())];
        let lines = Some((if self.kind == Kind::GitHub { 3 } else { 5 }, 5));
        self.shows(
            "a comment on lines has its place and its code",
            client.review(pull.number, &self.head, "A review.", &comments).await,
            |thread| {
                thread.line_comments().any(|(_, comment)| {
                    comment.place.lines == lines
                        && comment.hunk.as_ref().is_some_and(|hunk| hunk.trim_end().ends_with("+5"))
                })
            },
        )
        .await;
        self.is_change("a review", since).await;
        let thread = client.thread(pull).await?;
        let Some((review, first)) = thread.line_comments().next() else { return Ok(()) };
        self.shows(
            "a reply joins its thread",
            client.reply(pull.number, first, "A reply.").await,
            |thread| {
                thread.line_comments().filter(|(_, comment)| comment.review_thread == first.id).count() == 2
            },
        )
        .await;
        self.react("a review", PostKind::Review(review.id)).await;
        self.react("a comment on lines", PostKind::LineComment(first.id)).await;
        if self.kind != Kind::Gitea {
            self.works(
                "the thread is resolved, also twice",
                self.twice(Update::Resolve { number: pull.number, comment: first.id }).await,
            );
        }
        Ok(())
    }

    async fn ci_and_images(&mut self) -> Result<()> {
        let Self { client, pull, .. } = *self;
        for (status, state) in [
            (StatusState::Pending, CiState::Running),
            (StatusState::Failure, CiState::Failed),
            (StatusState::Success, CiState::Passed),
        ] {
            let written = client
                .update(&Update::Status {
                    commit: self.head.clone(),
                    name: NAME.into(),
                    state: status,
                    summary: "A check".into(),
                })
                .await;
            self.expect(
                &format!("a status reads as {state:?}, and no CI is unreadable"),
                written.and(client.ci_jobs(&self.head).await),
                |jobs| {
                    jobs.iter()
                        .filter(|job| job.key.name == NAME || job.state == CiState::Unreadable)
                        .map(|job| job.state)
                        .eq([state])
                },
            );
        }
        for job in client.ci_jobs(&self.head).await?.iter().filter(|job| job.state == CiState::Failed) {
            if let Some(log) = &job.log {
                self.expect(&format!("{} has a log", job.key), client.log(log, 1000).await, |log| {
                    !log.text.is_empty()
                });
            }
        }
        let image = data_encoding::BASE64.decode(PNG_BASE64.as_bytes()).expect("base64");
        let first = client.upload(pull, "check.png", &image).await;
        // GitLab shows an upload only where a text has its address.
        let is_listed = self.kind != Kind::GitLab;
        self.expect("an image is shown once", client.upload(pull, "check.png", &image).await, |second| {
            !is_listed || first.as_ref() == Ok(second)
        });
        if let Ok(Upload::Attached(url)) = first {
            self.expect("it is downloaded", client.download(&url, 1000).await, |content| *content == image);
        }
        Ok(())
    }
}
