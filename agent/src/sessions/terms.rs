//! The host agent's part in checks and publishing: it fetches, records a session's [`Terms`], and reads its [`Verdict`]. The rest
//! happens inside the session, in [`super::work`].

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;
use std::time::Duration;

use stratavore_adapter::Start;
use stratavore_checkpoint::{CheckSettings, PreviewSettings, Settings, SharedHistory};
use stratavore_journal::test_list::{self, TestList};
use stratavore_journal::{Terms, Verdict};
use stratavore_proto::v1::{self, host_call::Call};
use stratavore_settings::project::{self, NAME};
use stratavore_test_report::Summary;

use super::journal::redact;
use super::owner::Access;
use super::project_history::{ProjectHistory, QUICK_CHECK};
use super::start_log::{Phase, Progress};
use super::work::{CommitOrder, Git, Publishing, TESTS_FILE, VERDICT_FILE, Work};
use super::{Error, Exec, GatewayClient, RunPlan, SessionDir, SessionRun, forge, run_blocking};
use crate::isolation::sandbox::{AGENT_HOME, workspace};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// A node may have to ask the forge for a token, and the forge may be away.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(45);
const RESULTS_MAX: usize = 33;

/// The login for the host's own fetches. That of the forge is kept in no plan and no variable.
pub(super) async fn login(gateway: &GatewayClient, is_publishing: bool) -> Result<v1::GitLogin, Error> {
    let own = Box::pin(gateway.call_with_retry(Call::GitLogin(true))).await?.git_login.unwrap_or_default();
    if !is_publishing && !own.token.trim().is_empty() {
        return Ok(own);
    }
    // A node of an earlier release refuses the call.
    let answer =
        tokio::time::timeout(LOGIN_TIMEOUT, Box::pin(gateway.call_with_retry(Call::ForgeLogin(true)))).await;
    Ok(answer.ok().and_then(|answer| answer.ok()?.git_login).unwrap_or(own))
}

/// Gives the session the remote's branches, and notes in `publishing` what is to be merged. Returns the tip of its settings' branch.
/// An older copy is never used, since it would look like a branch that has lost commits.
async fn fetch(
    progress: &Progress<'_>,
    (dir, plan): (&SessionDir, &RunPlan),
    publishing: &mut Publishing,
) -> Result<Option<String>, Error> {
    let Progress { sessions, gateway, .. } = progress;
    let listed = plan.sandbox.as_ref().map_or(&[][..], |sandbox| &sandbox.listed_remotes);
    let repository = v1::SessionRepository { url: publishing.url.clone(), ..Default::default() }.into();
    let remote = sessions.remote(&repository, login(gateway, true).await?, listed, plan.account.is_some())?;
    let (current, remote) = run_blocking(move || Ok((remote.list()?, remote))).await?;
    let (url, own) = (publishing.url.clone(), dir.shared_history().packs);
    let update = move |history: &ProjectHistory| {
        let mirror = history.mirror(&url);
        mirror.remove_if_damaged(QUICK_CHECK);
        mirror.update(&remote, current)?;
        mirror.link_into(&own).map(|()| mirror.refs().map(|(refs, _)| refs.branches).unwrap_or_default())
    };
    let mut tips = sessions.project_history(&plan.project).await.run(update).await?;
    // Any other branch would only make the checkpoints larger.
    tips.retain(|name, _| {
        [&publishing.branch, &publishing.base, &publishing.settings_branch].contains(&name)
            || publishing.rules.target.as_ref() == Some(name)
    });
    let (dir, tree, given) = (dir.clone(), plan.start.tree.clone(), tips.clone());
    run_blocking(move || dir.owner.receive(tree, dir.shared_history(), given)).await?;
    publishing.branch_tip = tips.get(&publishing.branch).filter(|_| !publishing.pushed.is_empty()).cloned();
    publishing.fetched_base = tips.get(&publishing.base).cloned();
    publishing.base_tip = tips
        .get(&publishing.base)
        .filter(|_| publishing.merges_base || publishing.rules.follows_base)
        .cloned();
    Ok(tips.remove(&publishing.settings_branch))
}

/// A commit in the project's own directory would take a person's files along.
fn check_owns_tree(dir: &SessionDir, plan: &RunPlan) -> Result<(), Error> {
    let refusal = "the session works in the project's own directory, where Stratavore makes no commits; next: fork it, and publish the fork";
    dir.owns_tree(&plan.start.tree).then_some(()).ok_or_else(|| Error::Failed(refusal.into()))
}

/// Completes `plan.work` once the tree is in place. `earlier` is what the journals have.
pub(super) async fn settle(
    progress: &Progress<'_>,
    (dir, plan): (&SessionDir, &RunPlan),
    earlier: Option<Terms>,
) -> Result<Work, Error> {
    let (mut work, is_guarded) = (plan.work.clone(), plan.start.is_guarded);
    work.owns_tree = dir.owns_tree(&plan.start.tree);
    let mut trusted = Vec::from_iter(earlier.as_ref().and_then(|terms| terms.settings_commit.clone()));
    if let Some(publishing) = &mut work.publishing {
        check_owns_tree(dir, plan)?;
        if let Some(rules) = forge::commit_rules(progress.gateway).await? {
            publishing.omissions = Vec::from_iter(rules.author.is_none().then(|| {
                "the forge has not named the bot's account, so new commits may belong to nobody".into()
            }));
            publishing.rules = rules;
            if let Some(run_dir) = dir.run_dir(plan).filter(|_| is_guarded) {
                publishing.omissions.extend(
                    progress.time(Phase::Repository, forge::fetch_files(progress.gateway, &run_dir)).await?,
                );
            }
        }
        // An uploaded tree may not know the base.
        if !publishing.pushed.is_empty() || publishing.merges_base || is_guarded || plan.repository.is_none()
        {
            let fetched = progress.time(Phase::Repository, fetch(progress, (dir, plan), publishing));
            match progress
                .gateway
                .cancellation
                .run_until_cancelled(fetched)
                .await
                .ok_or(Error::RunnerEnded)?
            {
                Ok(tip) => trusted = tip.into_iter().chain(trusted).collect(),
                Err(error) => {
                    publishing.omissions.push(format!("new commits were not fetched, because {error}"))
                }
            }
        }
        publishing.omissions.iter().for_each(|text| progress.warn(text.clone()));
        // Until its first guarded run, a session has read nothing that would make it forge this.
        if trusted.is_empty() {
            trusted.push(format!("refs/remotes/origin/{}", publishing.settings_branch));
        }
    }
    trusted.retain(|_| is_guarded);
    let (owner, tree) = (dir.owner.clone(), plan.start.tree.clone());
    work.terms = match earlier {
        Some(earlier) if trusted.is_empty() && earlier.problem.is_none() => earlier,
        earlier => renew(earlier, run_blocking(move || owner.read_terms(tree, trusted)).await?),
    };
    if plan.preview.is_some() {
        // A preview runs no checks.
        work.terms.checks = CheckSettings::default();
        work.terms.problem = None;
    }
    if let Some(why) = work.terms.problem.as_ref().filter(|_| work.is_task) {
        progress.note(format!("the checks will fail, because {NAME} is invalid: {why}"));
    }
    Ok(work)
}

/// Invalid checks can be mended in the tree, but not removed.
fn renew(earlier: Option<Terms>, found: Terms) -> Terms {
    match earlier {
        None => found,
        Some(earlier) if found.settings_commit.is_none() && found.checks.commands.is_empty() => earlier,
        Some(earlier) => Terms {
            first_commit: earlier.first_commit,
            conflicts: earlier.conflicts,
            merge_notes: earlier.merge_notes,
            baseline: earlier.baseline,
            preview: if found.settings_commit.is_some() { found.preview } else { earlier.preview },
            ..found
        },
    }
}

/// A job: reads the terms from the first of the `trusted` commits that exists, or without any from the tree.
pub(super) fn read_terms(tree: PathBuf, trusted: Vec<String>) -> Result<Terms, Error> {
    let (git, mut content) = (Git(&tree), Vec::new());
    let settings_commit = trusted.iter().find_map(|name| git.commit_of(name));
    if let Some(commit) = &settings_commit {
        content = git.file(commit, NAME)?.unwrap_or_default();
    } else if !trusted.is_empty() {
        let lack = "this session takes its settings from the base branch, which cannot be fetched; next: resume it when the forge answers";
        return Err(Error::Failed(lack.into()));
    } else if let Ok(file) = super::Owner::default().open(&tree.join(NAME), Access::Read) {
        file.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    }
    let checks = lint(&content, "checks").and_then(|_| CheckSettings::parse(&content));
    let problem = checks.as_ref().err().map(|why| format!("{why:.300}"));
    Ok(Terms {
        checks: checks.unwrap_or_default(),
        problem,
        first_commit: git.commit_of("HEAD"),
        preview: PreviewSettings::parse(&content).ok().flatten(),
        settings_commit,
        ..Terms::default()
    })
}

/// A job: reads the section `workspace` from the `trusted` commit, or without one from the tree.
pub(super) fn settings(tree: PathBuf, trusted: Option<String>) -> Result<Settings, Error> {
    let content;
    let settings = if let Some(commit) = trusted {
        content = Git(&tree).file(&commit, NAME)?.unwrap_or_default();
        Settings::parse(&content)?
    } else {
        // This refuses a pipe or a huge file.
        let settings = Settings::read(&tree)?;
        content = std::fs::read(tree.join(NAME)).unwrap_or_default();
        settings
    };
    let invalid = |why| project::InvalidSettings { path: NAME.into(), why };
    Ok(Settings { warnings: lint(&content, "workspace").map_err(invalid)?, ..settings })
}

/// Refuses a command of `section` that YAML has changed beyond use. Returns the warnings about the whole file.
fn lint(content: &[u8], section: &str) -> Result<Vec<String>, String> {
    let text = stratavore_settings::file::decode(content);
    let findings = project::lint(&text.unwrap_or_else(|_| String::from_utf8_lossy(content).into()));
    match findings.iter().find(|finding| finding.is_error() && finding.section == section) {
        Some(error) => Err(error.to_string()),
        None => Ok(project::warnings(&findings)),
    }
}

/// A job: does to the repository what a fetch of these branches would.
pub(super) fn receive(
    tree: PathBuf,
    shared: SharedHistory,
    tips: BTreeMap<String, String>,
) -> Result<(), Error> {
    shared.add_to(&tree)?;
    for (name, tip) in tips {
        let name = format!("refs/remotes/origin/{name}");
        // What an interrupted call has left.
        std::fs::remove_file(tree.join(format!(".git/{name}.lock"))).ok();
        Git(&tree).run("update-ref --no-deref", &[&name, &tip])?;
    }
    Ok(())
}

/// What the entry point has said last, cut to a size that fits a summary. This blocks.
pub(super) fn read_verdict(dir: &SessionDir, secrets: &[String]) -> io::Result<Verdict> {
    let file = dir.owner.open(&dir.coding_agent_home().join(VERDICT_FILE), Access::Read)?;
    let mut verdict: Verdict = serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))?;
    verdict.results.truncate(RESULTS_MAX);
    let texts = verdict
        .results
        .iter_mut()
        .flat_map(|result| result.name.iter_mut().chain([&mut result.command, &mut result.failure]));
    verdict.tests.truncate(RESULTS_MAX);
    let texts = texts.chain(verdict.tests.iter_mut().flat_map(Summary::texts_mut));
    let strays = verdict.strays.iter_mut().flat_map(|strays| {
        [
            &mut strays.by_products,
            &mut strays.ignored,
            &mut strays.refs,
            &mut strays.scratch,
            &mut strays.from_planning,
        ]
    });
    let lists =
        [&mut verdict.left_running, &mut verdict.rewritten, &mut verdict.setup_failure, &mut verdict.skipped]
            .into_iter()
            .chain(strays)
            .flat_map(|list| {
                list.truncate(RESULTS_MAX);
                list
            });
    for text in texts.chain(lists).chain([&mut verdict.problem]) {
        *text = format!("{:.300}", redact(secrets, std::mem::take(text)).replace(char::is_control, " "));
    }
    Ok(verdict)
}

/// The tests that the entry point has left at its end. This blocks.
pub(super) fn read_test_list(dir: &SessionDir, secrets: &[String]) -> io::Result<TestList> {
    let file = dir.owner.open(&dir.coding_agent_home().join(TESTS_FILE), Access::Read)?;
    // JSON escapes some characters.
    let json = io::read_to_string(file.take(2 * test_list::BYTES_MAX as u64))?;
    Ok(serde_json::from_str(&redact(secrets, json))?)
}

impl SessionRun {
    /// Fetches, and prepares the process that merges and commits beside the program. The guard keeps a second one waiting. The
    /// text says why nothing was fetched.
    pub(crate) async fn prepare_commit(
        &self,
        publishing: v1::Publishing,
        request: v1::TunnelStream,
    ) -> Result<(Exec, tokio::sync::OwnedMutexGuard<()>, Option<String>), Error> {
        let (Self { sessions, session_dir, plan, gateway, .. }, mut publishing) =
            (self, Publishing::from(publishing));
        check_owns_tree(session_dir, plan)?;
        let (guard, mut note) =
            (sessions.lock_of(&format!("commit of {}", session_dir.session)).lock_owned().await, None);
        publishing.rules = forge::commit_rules(gateway).await?.unwrap_or_default();
        if !publishing.pushed.is_empty() || publishing.merges_base {
            let fetched =
                Box::pin(fetch(&Progress::unseen(sessions, gateway), (session_dir, plan), &mut publishing))
                    .await;
            note = fetched.err().map(|error| format!("new commits were not fetched, because {error}\n"));
        }
        if self.is_paused() {
            return Err(Error::Transient("the session is paused".into()));
        }
        if self.core.lock().is_within_turn() || (self.is_running() && plan.work.follows(&plan.start)) {
            return Err(Error::Transient("the session is working".into()));
        }
        // One argument holds at most 128 KiB.
        let mut start = Start {
            command: Vec::new(),
            message: None,
            prompt: None,
            mail: Default::default(),
            ..plan.start.clone()
        };
        if plan.sandbox.is_some() {
            (start.tree, start.dir) = (workspace(&plan.project), AGENT_HOME.into());
        }
        let terms = Terms { checks: CheckSettings::default(), ..plan.work.terms.clone() };
        let work = Work { terms, publishing: Some(publishing), ..Work::default() };
        let order =
            serde_json::to_string(&CommitOrder { work, start, carry: plan.recipe.settings.carry.clone() })?;
        let command_line = crate::isolation::commit_command_line(plan.sandbox.is_some(), order);
        Ok((Box::pin(self.prepare_exec(command_line, request)).await?, guard, note))
    }
}
