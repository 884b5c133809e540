//! Writes the messages for the coding agent that repairs a draft.

use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_proposal::{COMPOSE_FILE, Suite};

use super::repair::ROUNDS;
use super::{Lab, Setup};

const OUTPUT_BYTES_MAX: usize = 6000;
const ITEMS_MAX: usize = 40;
/// Of the drafts whose failed checks were given up.
const GIVEN_UP_MAX: usize = 2;

const GOAL: &str = "Repair .stratavore.yaml at the top of this repository, or write it if it is empty. The file says how to set up a \
fresh checkout in a sandbox, and which checks judge a change. It should run the same tests and lints as the project's CI, or else \
those that its documentation describes. `stratavore init --schema` prints all keys.

- `workspace.tools` installs languages, as in `{node: .nvmrc, python: \"3.12\"}`. Keep references to version files. With `python`, a virtual environment is on PATH.
- `workspace.env` sets variables for every command. `${WORKSPACE}` is the top of the tree. After a change here, all is installed \
again, which can take minutes. So unless the setup needs a variable, set it in the checks, the refresh and the servers that do, as in \
`export NAME=VALUE; COMMAND`.
- `workspace.setup` is a list of shell commands that install the dependencies. Its result is cached. It may write to the home \
directory and to files that git ignores. It has no root, no services run yet, and its processes are stopped when it ends.
- `workspace.packages` names the Debian packages that the project needs. A sandbox has those of its host and cannot install more, but \
the user is told which are missing. Browser tests belong to the checks too: if the test tool cannot download its browser, point it at \
the host's, such as `chromium` with `chromedriver`, and name those packages here. A request to a site that is not allowed waits a minute \
for a person, so start Chromium with `--no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1'`.
- `workspace.refresh` is one shell script that runs at every start, after the services are up. Use it for migrations. A server that \
it starts in the background keeps running.
- `checks.commands` lists the checks in order, each as a command or as `{name, dir, run}`. Each has a shell of its own. Let a check of \
tests call only the test runner, and prepare what it needs in the refresh, so that single failing tests can be told apart.";

const SERVERS: &str = "- `workspace.services` runs real servers on localhost without Docker, with empty data at every start: \
`{postgres: {version: \"16\", user: app, password: test, database: app_test, extensions: [vector]}, redis: \"7\"}`. The other two are \
`mysql` and `valkey`. Further keys are `options` (the server's arguments), `init_options` (those of initdb) and `time_zone`. \
Their clients, such as `psql`, are on PATH. Prefer these to a Compose file.";

const TRYING: &str = "`stratavore-agent try` runs the file here: the tools, the setup, the services, the refresh and the checks. It \
skips the steps of the setup that have run already, unless you add `--setup`. `--check TEXT` runs only the checks with that text in their \
name or command, and `-- COMMAND` runs a command instead of the checks, such as a single test. The services run only during a try. It \
can take many minutes, so give it a long timeout. Finish when the checks that you have changed pass.";

const PREVIEW: &str = "If this is a web application, the `preview` section should let a reviewer use all of it in a browser, with \
sample data: `{prepare: [COMMANDS], note: TEXT, servers: {web: {dir, command, port}, api: {dir, command, port}}}`. `prepare` runs at the top \
after the refresh, for migrations, seed data and a demo account. Put that account's login in `note`. The browser opens the first server, \
so list the front end first. Each command stays in the foreground and gets `$PORT`. For a server named api, all commands also get \
`$PREVIEW_API_URL` for calls between servers, and `$PREVIEW_API_BROWSER_URL`, a path, for calls from the browser. Scripts in the page \
that call `localhost:PORT` reach the server with that port. The first server must answer `/` with a page, and the others with a status below 500. Keep the section even if \
you cannot make it work. `stratavore-agent try --preview` starts it, and `-- COMMAND` then runs while it is up, so you can try the login.";

const RULES: &str = "Your file is then tried in a fresh sandbox, which has nothing that you install or edit here, and your edits of \
other files are discarded. Nobody answers questions. Its setup and checks \
must not change tracked files, and the checks must fail when the code is broken. Do not exclude single tests that fail for a reason \
outside the setup; name them in your last message, and the user can record them as known failures. If a download is refused, only the user \
can allow that destination; name it too, and say what needs it. Do not change `quotas`, `carry`, `secrets`, `registries`, \
`ca_file`, `protect`, `tests`, `known_failures`, `waived` or `sources`. End with a short message that says what you changed, and what still does \
not run.";

/// Nothing without items.
fn list(heading: &str, items: impl IntoIterator<Item = String>) -> Option<String> {
    let mut items = items.into_iter();
    let mut lines = String::from_iter(items.by_ref().take(ITEMS_MAX).map(|item| format!("\n- {item:.400}")));
    lines.extend(items.next().map(|_| "\n- and more"));
    (!lines.is_empty()).then(|| format!("{heading}{lines}"))
}

impl<L: Lab> Setup<L> {
    pub(super) fn first_message(&self) -> String {
        let proposal = &self.situation.proposal;
        let docker = if self.situation.means.has_docker {
            format!(
                "- `workspace.services.file` names a Compose file for other services. You may write {COMPOSE_FILE}, which is kept too."
            )
        } else {
            "- The project's sandboxes have no Docker, so Compose files and containers cannot run.".into()
        };
        let installed = if self.last.proof.is_installed {
            "Your sandbox has what the file's tools and setup install."
        } else {
            "Nothing is installed in your sandbox yet."
        };
        let mut parts = vec![
            format!("{GOAL}\n{SERVERS}\n{docker}"),
            format!("{installed} {TRYING}"),
            PREVIEW.into(),
            RULES.into(),
        ];
        parts.extend(self.describe_suites());
        parts.extend(list("The CI files:", proposal.ci_files.iter().cloned()));
        parts.extend(list(
            "What the draft leaves out of them:",
            proposal.omitted.iter().map(ToString::to_string),
        ));
        parts.extend(list("What the rules that wrote the draft have noted:", proposal.notes.iter().cloned()));
        for details in self.given_up.iter().rev().take(GIVEN_UP_MAX) {
            parts.push(format!(
                "An earlier draft had more, which was left out after this:\n\n{}",
                details.trim()
            ));
        }
        parts.push(self.describe_last_try());
        parts.join("\n\n")
    }

    pub(super) fn next_message(&self) -> String {
        let otherwise = if self.best.is_some() {
            "if you change nothing, the best file so far is used"
        } else {
            "no file has passed yet, and without one the project's tasks are untested. List a suite that cannot pass under `checks.not_run`"
        };
        format!(
            "{NOTICE_MARK}Your file is not done. Repair it, and end your turn; {otherwise}. This is round {} of {ROUNDS}.\n\n{}",
            self.rounds + 1,
            self.describe_last_try()
        )
    }

    fn describe_suites(&self) -> Option<String> {
        let heading = "Account for each of these suites, which are the project's tests, lints and builds. Unless it keeps its command, give the check that runs it the \
             suite's exact name as its `name`, and remove the suite from `not_run`. If several checks run it, add a part in square \
             brackets to each name. If one cannot run here, list it under `checks.not_run` as `{suite: NAME, reason: WHY}` instead.";
        let line = |suite: &Suite| match &suite.command {
            Some(command) => format!("\"{}\", now run by `{}`", suite.name, command.replace('\n', "; ")),
            None => format!("\"{}\", now not run", suite.name),
        };
        list(heading, self.suites.iter().map(line))
    }

    fn describe_last_try(&self) -> String {
        let (draft, proof) = (&self.last.draft, &self.last.proof);
        let refused = self.refusals().into_iter().map(|refusal| refusal.target);
        let mut parts = Vec::from_iter(list("The destinations that were refused:", refused));
        parts.extend(list("What the sandbox lacks:", proof.shortfalls.iter().cloned()));
        parts.extend(list(
            "The tracked files that the setup or the checks change, although they should not:",
            proof.facts.changed_files.iter().cloned(),
        ));
        parts.push(match &proof.failure {
            Some(failure) => format!("The last try has failed: {failure}"),
            None if !proof.failed_tests.is_empty() => "Some tests have failed in the last try.".into(),
            None if draft.checks.open_suites().next().is_some() => {
                "The file passes as it is, but leaves out gates of CI.".into()
            }
            None if self.situation.proposal.finds_no_tests(draft) => {
                "The file passes as it is, but runs no tests, although the repository seems to have some."
                    .into()
            }
            None if draft.preview.is_none() => "The file passes as it is, but has no preview.".into(),
            None => "The checks pass.".into(),
        });
        parts.extend(Some(proof.details.trim().to_owned()).filter(|details| !details.is_empty()));
        if let Some(failure) = &proof.preview_failure {
            let log = &failure.output;
            let end = &log[log.ceil_char_boundary(log.len().saturating_sub(OUTPUT_BYTES_MAX))..];
            parts
                .push(format!("The preview has failed: {}\n\nThe end of its output:\n\n{end}", failure.what));
        }
        parts.join("\n\n").replace(|c: char| c.is_control() && c != '\n' && c != '\t', "")
    }
}
