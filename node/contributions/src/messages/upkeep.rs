//! What people are told when a branch is not in the shape in which the forge takes it.

use stratavore_checkpoint::WorkflowRefusal;

use super::cut;
use super::for_forge::sentence;

pub(crate) const NEEDS_REBASE: &str = "the repository takes no merge commits, and the bot could not rebase the branch; rebase it yourself, and push it";

const NAMED_MAX: usize = 3;
const GRANT: &str =
    "give a classic token the scope `workflow`, or a fine-grained token or an App write access to Workflows";

pub(crate) fn workflows_refused(cause: &WorkflowRefusal, base: &str, session: &str) -> String {
    let why = match cause {
        WorkflowRefusal::Changed(paths) => {
            let named = paths.iter().take(NAMED_MAX).map(|path| cut(&path.replace(char::is_control, "?"), 90));
            let more = (paths.len() > NAMED_MAX).then(|| format!("and {} more", paths.len() - NAMED_MAX));
            let names = Vec::from_iter(named.chain(more)).join(", ");
            format!("the session has changed {names}, and the bot's login may not change workflows")
        }
        WorkflowRefusal::Outdated => format!(
            "the branch still lacks the newest workflows of {base:.100} after three updates, and the bot's login may not change workflows"
        ),
        WorkflowRefusal::TimedOut => "its check for changed workflows keeps timing out".into(),
        WorkflowRefusal::Unexplained => {
            "it finds a changed workflow, although the session has changed none and the branch has those of its base".into()
        }
    };
    let undo = if matches!(cause, WorkflowRefusal::Changed(_)) {
        "ask the agent to undo that change, or "
    } else {
        ""
    };
    format!(
        "GitHub refuses the push, because {why}. The work is saved. To publish it, {GRANT}, and try again. Otherwise {undo}fetch the \
         work with `stratavore pull {session}` and push it yourself"
    )
}

pub(crate) fn rebased_instead(why: &str) -> String {
    format!(
        "**A rewrite of the branch was undone.** {} Its commits are rebased as they are, with the session's changes on top.",
        sentence(why)
    )
}

pub(crate) fn not_rebased(base: &str) -> String {
    let why = format!(
        "the repository's rules do not let a branch with merge commits into {base}. This one could not be rebased, because that would \
         change somebody else's commit, or because the branch cannot be replaced. Please rebase it yourself before you merge"
    );
    format!("**This branch has a merge commit.** {}", sentence(&why))
}

pub(crate) fn merged_unknowingly(base: &str) -> String {
    let why = format!(
        "the forge does not show the bot whether {base} takes such a branch. If it does not, ask the agent to rebase it"
    );
    format!("**This branch has a merge commit.** {}", sentence(&why))
}
