//! Gets a person's consent before their uncommitted work is published. Nobody looks at the branch before it is pushed, and a file such
//! as `.env` is easily forgotten.

use std::path::Path;

use stratavore_proto::v1::Session;

use crate::app::App;
use crate::cmd::shared::report;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::{Usually, can_ask, offer};
use crate::{filter, view};

const NAMES_MAX: usize = 8;

/// What a command does about such work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUncommitted {
    /// The person has agreed beforehand.
    Include,
    /// Without a terminal, it refuses.
    Ask,
    /// A model calls, which has to ask its person.
    Refuse,
}

impl OnUncommitted {
    /// For the option `--include-uncommitted`.
    pub(crate) const fn from_option(is_given: bool) -> Self {
        if is_given { Self::Include } else { Self::Ask }
    }

    fn confirm(self, app: &App, work: &str, other_way: &str) -> Result<()> {
        let consequence = filter::one_line(&format!("the pull request will also have {work}"));
        if self == Self::Include {
            view::print_message(&consequence);
            return Ok(());
        }
        if self == Self::Ask && can_ask(app) {
            view::print_message(&consequence);
            if offer(app, "Publish that too?", Usually::No)? {
                return Ok(());
            }
        }
        Err(Failure::new(Exit::Conflict, "nothing was started or published")
            .cause(filter::one_line(&format!("the pull request would also have {work}")))
            .advise(match self {
                Self::Refuse => {
                    format!("{other_way}; or ask the person, and set `include_uncommitted` if they agree")
                }
                Self::Include | Self::Ask => {
                    format!("{other_way}; to publish that too, pass --include-uncommitted")
                }
            }))
    }
}

/// For a task that starts from the files in `dir`.
pub(crate) fn confirm_directory(app: &App, dir: &Path, on_uncommitted: OnUncommitted) -> Result<()> {
    // Outside a repository nothing is uncommitted.
    let Ok(repository) = Repository::around(dir) else { return Ok(()) };
    let work = match repository.uncommitted_paths(dir) {
        Ok(paths) if paths.is_empty() => return Ok(()),
        Ok(paths) => format!("your uncommitted work: {}", view::name_first(&paths, NAMES_MAX)),
        // Git refuses another user's repository, for example.
        Err(_) => "any uncommitted work, which `git status` could not list".into(),
    };
    on_uncommitted.confirm(
        app,
        &work,
        "run `git stash --include-untracked`, or start the task without a pull request",
    )
}

/// For a task whose host copies its directory `dir`.
pub(crate) fn confirm_host_directory(app: &App, dir: &str, on_uncommitted: OnUncommitted) -> Result<()> {
    let work = format!("whatever is uncommitted in {dir} on the task's host");
    on_uncommitted.confirm(app, &work, "leave out --workdir")
}

/// For the work of a session that has no pull request. Returns whether the person has consented. If there was nothing to ask about, the
/// node decides.
pub(crate) async fn confirm_session(
    app: &App,
    session: &Session,
    on_uncommitted: OnUncommitted,
) -> Result<bool> {
    let name = &session.name;
    let work = match report::uncommitted_at_start(app, session).await {
        Ok(None) => return Ok(false),
        Ok(Some(work)) if work.files == 0 => return Ok(false),
        Ok(Some(work)) => {
            let names = view::name_first_of(&work.paths, NAMES_MAX, work.files as usize);
            format!("what was uncommitted when {name} began, unless it has undone that: {names}")
        }
        Err(failure) => {
            let why = failure.render_one_line();
            format!("anything that was uncommitted when {name} began, which is unknown ({why})")
        }
    };
    on_uncommitted.confirm(
        app,
        &work,
        &format!("run `stratavore pull {name}`, and push only what you want"),
    )?;
    Ok(true)
}
