//! Writes the task for the coding agent that repairs a draft.

use stratavore_proposal::{COMPOSE_FILE, Proposal, Suite};

use super::preview::Trial;
use super::proof::Proof;
use crate::view;

const OUTPUT_BYTES_MAX: usize = 6000;
const ITEMS_MAX: usize = 40;

const GOAL: &str = "Repair .stratavore.yaml at the top of this repository, or write it if it is empty. The file says how to set up a \
fresh checkout in a sandbox, and which checks judge a change. It should run the same tests and lints as the project's CI, or else \
those that its documentation describes. `stratavore init --schema` prints all keys.

- `workspace.tools` installs languages, as in `{node: .nvmrc, python: \"3.12\"}`. Keep references to version files. With `python`, a virtual environment is on PATH.
- `workspace.env` sets variables for every command. `${WORKSPACE}` is the top of the tree.
- `workspace.setup` is a list of shell commands that install the dependencies. Its result is cached. It may write to the home \
directory and to files that git ignores. It has no root, no services run yet, and its processes are stopped when it ends.
- `workspace.refresh` is one shell script that runs at every start, after the services are up. Use it for migrations. A server that \
it starts in the background keeps running.
- `checks.commands` lists the checks in order, each as a command or as `{name, dir, run}`. Each has a shell of its own.";

const SERVERS: &str = "- `workspace.services` runs real servers on localhost without Docker, with empty data at every start: \
`{postgres: {version: \"16\", user: app, password: test, database: app_test, extensions: [vector]}, redis: \"7\"}`. The other two are \
`mysql` and `valkey`. Further keys are `options` (the server's arguments), `init_options` (those of initdb) and `time_zone`. \
Their clients, such as `psql`, are on PATH. Prefer these to a Compose file.";

const TRYING: &str = "Nothing is installed or started in your sandbox yet. `stratavore-agent try` runs the file here: the tools, the \
setup, the services, the refresh and the checks. `--skip-setup` leaves out the setup, and `-- COMMAND` runs a command instead of the \
checks. It can take many minutes, so give it a long timeout. Finish when it passes.";

const PREVIEW: &str = "If this is a web application, the `preview` section should let a reviewer use all of it in a browser, with \
sample data: `{prepare: [COMMANDS], note: TEXT, servers: {web: {dir, command, port}, api: {dir, command, port}}}`. `prepare` runs at the top \
after the refresh, for migrations, seed data and a demo account. Put that account's login in `note`. The browser opens the first server, \
so list the front end first. Each command stays in the foreground and gets `$PORT`. For a server named api, all commands also get \
`$PREVIEW_API_URL` for calls between servers, and `$PREVIEW_API_BROWSER_URL`, a path, for calls from the browser. Scripts in the page \
that call `localhost:PORT` reach the server with that port. Each server must answer `/` with a status below 500. Keep the section even if \
you cannot make it work. `stratavore-agent try --preview` starts it, and `-- COMMAND` then runs while it is up, so you can try the login.";

const RULES: &str = "Your file is then tried in a fresh sandbox, which has nothing that you install or edit here. Its setup and checks \
must not change tracked files, and the checks must fail when the code is broken. Do not exclude single tests that fail for a reason \
outside the setup; name them in your last message, and the user can record them as known failures. If a download is refused, only the user \
can allow that destination; name it too, and say what needs it. Do not change `quotas`, `carry`, `secrets`, `registries`, \
`ca_file`, `protect`, `tests`, `known_failures`, `waived` or `sources`. End with a short message that says what you changed, and what still does \
not run.";

/// What is known about the repository and the last try.
pub(super) struct Facts<'a> {
    pub(super) proposal: &'a Proposal,
    pub(super) suites: &'a [Suite],
    pub(super) proof: &'a Proof,
    pub(super) refused: &'a [String],
    pub(super) has_docker: bool,
}

/// Nothing without items.
fn list(heading: &str, items: impl IntoIterator<Item = String>) -> Option<String> {
    let mut items = items.into_iter();
    let mut lines = String::from_iter(items.by_ref().take(ITEMS_MAX).map(|item| format!("\n- {item:.400}")));
    lines.extend(items.next().map(|_| "\n- and more"));
    (!lines.is_empty()).then(|| format!("{heading}{lines}"))
}

impl Facts<'_> {
    pub(super) fn task(&self) -> String {
        let mut keys = vec![GOAL.to_owned(), SERVERS.to_owned()];
        keys.push(match self.has_docker {
            true => format!("- `workspace.services.file` names a Compose file for other services. You may write {COMPOSE_FILE}, which is kept too."),
            false => "- No host offers Docker, so Compose files and containers cannot run.".into(),
        });
        let mut parts = vec![keys.join("\n"), TRYING.into(), PREVIEW.into(), RULES.into()];
        parts.extend(self.suites());
        parts.extend(list("The CI files:", self.proposal.ci_files.iter().cloned()));
        parts.extend(list(
            "What the draft leaves out of them:",
            self.proposal.omitted.iter().map(ToString::to_string),
        ));
        parts.extend(list("The destinations that were refused:", self.refused.iter().cloned()));
        parts.push(self.last_try());
        parts.join("\n\n")
    }

    fn suites(&self) -> Option<String> {
        let heading = "Account for each of these suites, which are the tests, lints and builds of CI. Give the check that runs it the suite's exact name as its `name`, and remove the \
             suite from `not_run`. If several checks run it, add a part in square brackets to each name. If one cannot run here, list it \
             under `checks.not_run` as `{suite: NAME, reason: WHY}` instead.";
        let line = |suite: &Suite| match &suite.command {
            Some(command) => format!("\"{}\", now run by `{}`", suite.name, command.replace('\n', "; ")),
            None => format!("\"{}\", now not run", suite.name),
        };
        list(heading, self.suites.iter().map(line))
    }

    fn last_try(&self) -> String {
        let (mut text, output) = match (&self.proof.failure, &self.proof.preview) {
            (Some(failure), _) => (
                format!("The last try has failed: {failure}"),
                self.proof.output.as_ref().map(|(_, output)| output),
            ),
            (None, Trial::Failed { why, log }) => {
                (format!("The checks pass, but the preview has failed: {why}"), Some(log))
            }
            (None, _) => return "The file passes as it is, but leaves out gates of CI.".into(),
        };
        if let Some(output) = output {
            let output = view::session::sanitized(output.as_bytes());
            let end = &output[output.floor_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX))..];
            text += &format!("\n\nThe end of its output:\n\n{end}");
        }
        text
    }
}
