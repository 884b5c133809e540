//! Names the uncommitted work that a launch would publish. Nobody looks at the branch before it is pushed, and a file such as
//! `.env` is easily forgotten.

use std::path::Path;

use crate::app::App;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::{Usually, can_ask, offer};
use crate::{filter, view};

const NAMES_MAX: usize = 8;

/// What a launch does about such work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnUncommitted {
    #[default]
    Warn,
    /// At a terminal, the person must also agree.
    Ask,
}

pub(super) fn confirm_publishing(app: &App, uploaded: &Path, on_uncommitted: OnUncommitted) -> Result<()> {
    // Outside a repository nothing is uncommitted.
    let Ok(repository) = Repository::around(uploaded) else { return Ok(()) };
    let warning = match repository.uncommitted_paths(uploaded) {
        Ok(paths) if paths.is_empty() => return Ok(()),
        Ok(paths) => format!("your uncommitted work: {}", view::name_first(&paths, NAMES_MAX)),
        // Git refuses another user's repository, for example, which need not stop the launch.
        Err(_) => "any uncommitted work, which `git status` has failed to list".into(),
    };
    view::print_message(&filter::one_line(&format!("warning: the pull request will also have {warning}")));
    if on_uncommitted == OnUncommitted::Ask && can_ask(app) && !offer(app, "Publish that too?", Usually::No)?
    {
        return Err(Failure::new(Exit::Conflict, "no task was started")
            .cause("your uncommitted work would be published")
            .advise("run `git stash --include-untracked`, or start the task without a pull request"));
    }
    Ok(())
}
