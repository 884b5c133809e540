//! Names the uncommitted work that a launch or `pr` would publish. Nobody looks at the branch before it is pushed, and a file such as
//! `.env` is easily forgotten.

use std::path::Path;
use std::time::Duration;

use stratavore_proto::v1::Session;

use crate::app::App;
use crate::cmd::shared::report;
use crate::cmd::shared::repository::Repository;
use crate::errors::{Exit, Failure, Result};
use crate::term::prompt::{Usually, can_ask, offer};
use crate::{filter, view};

const NAMES_MAX: usize = 8;
const TIME_TO_INTERRUPT: Duration = Duration::from_secs(15);

/// What a launch does about such work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUncommitted {
    Warn,
    /// At a terminal, the person must also agree.
    Ask,
}

pub(crate) fn confirm_publishing(app: &App, uploaded: &Path, on_uncommitted: OnUncommitted) -> Result<()> {
    // Outside a repository nothing is uncommitted.
    let Ok(repository) = Repository::around(uploaded) else { return Ok(()) };
    let warning = match repository.uncommitted_paths(uploaded) {
        Ok(paths) if paths.is_empty() => return Ok(()),
        Ok(paths) => format!("your uncommitted work: {}", view::name_first(&paths, NAMES_MAX)),
        // Git refuses another user's repository, for example, which need not stop the launch.
        Err(_) => "any uncommitted work, which `git status` could not list".into(),
    };
    warn(&warning);
    if on_uncommitted == OnUncommitted::Ask && can_ask(app) && !offer(app, "Publish that too?", Usually::No)?
    {
        return Err(Failure::new(Exit::Conflict, "no task was started")
            .cause("your uncommitted work would be published")
            .advise("run `git stash --include-untracked`, or start the task without a pull request"));
    }
    Ok(())
}

/// For a session that was launched without a pull request. Scripts rely on `pr` asking nothing.
/// So a person at a terminal gets time to interrupt it instead.
pub(crate) async fn warn_for_session(app: &App, session: &Session) {
    let began = format!("was uncommitted when {} began", session.name);
    match report::uncommitted_at_start(app, session).await {
        Ok(Some(work)) if work.files == 0 => return,
        Ok(Some(work)) => {
            let names = view::name_first_of(&work.paths, NAMES_MAX, work.files as usize);
            warn(&format!("what {began}, unless it has undone that: {names}"));
        }
        Ok(None) | Err(_) => warn(&format!("anything that {began}, which cannot be listed now")),
    }
    if can_ask(app) {
        view::print_message(&format!(
            "publishing in {} seconds; press Ctrl-C to cancel",
            TIME_TO_INTERRUPT.as_secs()
        ));
        tokio::time::sleep(TIME_TO_INTERRUPT).await;
    }
}

fn warn(work: &str) {
    view::print_message(&filter::one_line(&format!("warning: the pull request will also have {work}")));
}
