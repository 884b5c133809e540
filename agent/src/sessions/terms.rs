//! The host agent's part in checks and publishing: it fetches, records a session's [`Terms`], and reads its [`Verdict`]. The rest
//! happens inside the session, in [`super::work`].

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;
use std::time::Duration;

use stratavore_adapter::Start;
use stratavore_checkpoint::{Base, BaseRule, CheckSettings, PreviewSettings, Settings, SharedHistory};
use stratavore_journal::change::Target;
use stratavore_journal::setup::{Origin, SettingsSource};
use stratavore_journal::test_list::{self, TestList};
use stratavore_journal::{Terms, Verdict};
use stratavore_proto::v1::{self, host_call::Call};
use stratavore_settings::project::{self, NAME, Sources};
use stratavore_test_report::{Summary, TestHistory};

use super::core::History;
use super::journal::redact;
use super::owner::Access;
use super::project_files::ProjectFiles;
use super::start_log::Phase;
use super::stored_setup::Fallback;
use super::target::Receiver;
use super::work::{Action, Git, Publishing, TEST_HISTORY_FILE, TESTS_FILE, VERDICT_FILE, Work};
use super::{Error, GatewayClient, RunPlan, SessionDir, SessionRun, forge, run_blocking};
use crate::isolation::sandbox::{AGENT_HOME, workspace};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// A node may have to ask the forge for a token, and the forge may be away.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(45);
const RESULTS_MAX: usize = 33;
pub(super) const TEST_HISTORY_BYTES_MAX: u64 = 16 << 20;
const WAITS_IN_STACK: &str = "the task builds on another pull request, and cannot move on top of it now; next: run `stratavore pr` to see why";
const NO_TRUSTED_SETTINGS: &str = "this session takes its settings from the base branch, which cannot be fetched; next: resume it when the forge answers";

/// The login for the host's own fetches. That of the forge is kept in no plan and no variable.
pub(super) async fn login(gateway: &GatewayClient, is_publishing: bool) -> Result<v1::GitLogin, Error> {
    let own = Box::pin(gateway.call_with_retry(Call::GitLogin(true))).await?.git_login.unwrap_or_default();
    if !is_publishing && !own.token.trim().is_empty() {
        return Ok(own);
    }
    let answer =
        tokio::time::timeout(LOGIN_TIMEOUT, Box::pin(gateway.call_with_retry(Call::ForgeLogin(true)))).await;
    Ok(answer.ok().and_then(|answer| answer.ok()?.git_login).unwrap_or(own))
}

/// Gives the session the remote's branches, and notes in `publishing` what is to be merged. Returns the tip of its settings' branch.
pub(super) async fn fetch(
    receiver: Receiver<'_>,
    publishing: &mut Publishing,
) -> Result<Option<String>, Error> {
    let Publishing { url, branch, base, settings_branch, rules, .. } = &*publishing;
    let wanted = [branch, base, settings_branch].into_iter().chain(&rules.target).cloned().collect();
    let mut tips = Box::pin(receiver.fetch(url, true, |_| Ok(wanted))).await?;
    publishing.branch_tip = tips.get(&publishing.branch).filter(|_| !publishing.pushed.is_empty()).cloned();
    publishing.fetched_base = tips.get(&publishing.base).cloned();
    publishing.base_tip = tips
        .get(&publishing.base)
        .filter(|_| publishing.merges_base || publishing.rules.follows_base)
        .cloned();
    Ok(tips.remove(&publishing.settings_branch))
}

/// A commit in the project's own directory would take a person's files along.
pub(super) fn check_owns_tree(dir: &SessionDir, plan: &RunPlan) -> Result<(), Error> {
    let refusal = "the session works in the project's own directory, where Stratavore makes no commits; next: fork it, and publish the fork";
    dir.owns_tree(&plan.start.tree).then_some(()).ok_or_else(|| Error::Failed(refusal.into()))
}

/// The pull request's base branch, as it was just fetched or as it was `known` before.
pub(super) fn published_target(publishing: &Publishing, known: Option<Target>) -> Option<Target> {
    let known = known.filter(|target| target.branch == publishing.base && !target.is_uploaded);
    let tip = publishing.fetched_base.clone().or_else(|| Some(known?.tip))?;
    // Until the pull request below it has a branch, its change is compared with the files that it was handed.
    let awaits_parent = publishing.pushed.is_empty()
        && publishing.rules.stack.as_ref().is_some_and(|stack| stack.is_unmerged && stack.onto.is_none());
    Some(Target { branch: publishing.base.clone(), tip, is_uploaded: false, is_published: !awaits_parent })
}

/// Fetches what a run that publishes needs. Returns the commits from which it may take its settings, the best first.
async fn settle_publishing(
    receiver: Receiver<'_>,
    work: &mut Work,
    history: &History,
) -> Result<Vec<String>, Error> {
    let Receiver { progress, dir, plan } = receiver;
    let is_guarded = plan.start.is_guarded;
    let is_update = work.is_update();
    let mut trusted = Vec::from_iter(history.terms.as_ref().and_then(|terms| terms.settings_commit.clone()));
    let Some(publishing) = &mut work.publishing else { return Ok(trusted) };
    check_owns_tree(dir, plan)?;
    publishing.merges_base |= is_update;
    if let Some(rules) = forge::commit_rules(progress.gateway).await? {
        publishing.omissions = Vec::from_iter(rules.author.is_none().then(|| {
            "the forge has not named the bot's account, so new commits may belong to nobody".into()
        }));
        publishing.take_rules(rules, is_guarded);
        if is_update && !publishing.merges_base {
            return Err(Error::Failed(WAITS_IN_STACK.into()));
        }
        if let Some(run_dir) = dir.run_dir(plan).filter(|_| is_guarded) {
            publishing.omissions.extend(
                progress.time(Phase::Repository, forge::fetch_files(progress.gateway, &run_dir)).await?,
            );
        }
    }
    let lacks_base = published_target(publishing, work.target.clone()).is_none();
    let merged = receiver.if_not_followed(publishing.rules.merged.clone()).await?;
    if !publishing.pushed.is_empty() || publishing.merges_base || is_guarded || lacks_base || merged.is_some()
    {
        let fetched = progress.time(Phase::Repository, fetch(receiver, publishing));
        match progress.gateway.cancellation.run_until_cancelled(fetched).await.ok_or(Error::RunnerEnded)? {
            Ok(tip) => trusted = tip.into_iter().chain(trusted).collect(),
            Err(error) if is_update => return Err(error),
            Err(error) => publishing.omissions.push(format!("new commits were not fetched, because {error}")),
        }
    }
    publishing.omissions.iter().for_each(|text| progress.warn(text.clone()));
    work.target = published_target(publishing, work.target.take());
    work.merged = merged.filter(|_| publishing.fetched_base.is_some() && !work.is_planning);
    if trusted.is_empty() {
        let known = work.target.as_ref().filter(|target| target.branch == publishing.settings_branch);
        // Only the host has written the refs of a tree in which no program has run.
        let is_untouched = history.previous_run.is_none() && history.turns == 0 && plan.repository.is_some();
        let of_host = is_untouched.then(|| format!("refs/remotes/origin/{}", publishing.settings_branch));
        trusted.extend(known.map(|target| target.tip.clone()).or(of_host));
    }
    if trusted.is_empty() && is_guarded {
        return Err(Error::Failed(NO_TRUSTED_SETTINGS.into()));
    }
    Ok(trusted)
}

/// For a guarded session without a pull request. Its settings are those of its first commit, which no text from the forge has shaped.
async fn settle_unpublished(
    receiver: Receiver<'_>,
    history: &History,
    trusted: &mut Vec<String>,
) -> Result<(), Error> {
    let Receiver { progress, dir, plan } = receiver;
    if let Some(run_dir) = dir.run_dir(plan) {
        for omission in
            progress.time(Phase::Repository, forge::fetch_files(progress.gateway, &run_dir)).await?
        {
            progress.warn(omission);
        }
    }
    if !trusted.is_empty() {
        return Ok(());
    }
    let (owner, tree) = (dir.owner.clone(), plan.start.tree.clone());
    let earlier = history.terms.clone();
    let read = move || {
        let own =
            earlier.map_or_else(|| owner.read_terms(tree.clone(), Vec::new(), Fallback::default()), Ok)?;
        let committed = own
            .first_commit
            .clone()
            .and_then(|commit| owner.read_terms(tree, vec![commit], Fallback::default()).ok());
        Ok((own, committed))
    };
    if let (own, Some(committed)) = run_blocking(read).await? {
        if own.checks != committed.checks {
            progress.warn(format!(
                "the uncommitted checks in {NAME} are not used, because the session reads text from a forge; commit that file, and start a new task"
            ));
        }
        trusted.extend(committed.settings_commit);
    }
    Ok(())
}

/// An update brings the checks of the target branch along, if that branch has changed them.
async fn follow_checks(
    receiver: Receiver<'_>,
    terms: &mut Terms,
    rule: &BaseRule,
    branch: &str,
) -> Result<(), Error> {
    let owner = receiver.dir.owner.clone();
    let tree = receiver.plan.start.tree.clone();
    let of_base = Fallback { stored: terms.stored_files(), needs_digest: false };
    let sides =
        [(rule.current.commit.clone(), of_base), (rule.tip.clone(), fallback(receiver.plan, Some(terms)))];
    let read =
        move || Ok(sides.map(|(commit, stored)| owner.read_terms(tree.clone(), vec![commit], stored).ok()));
    let [Some(old), Some(new)] = run_blocking(read).await? else { return Ok(()) };
    if old.checks != new.checks
        && terms.checks != new.checks
        && new.problem.is_none()
        && !new.checks.commands.is_empty()
    {
        let is_stored = !new.stored_files().is_empty();
        receiver.progress.note(if is_stored {
            "the project's stored setup has changed, so its checks now apply".into()
        } else {
            format!("the target branch has changed the checks in {NAME}, so those now apply")
        });
        terms.checks = new.checks.clone();
        terms.problem = None;
    }
    // CI can have changed without the file.
    if terms.checks == new.checks {
        terms.outdated = new.outdated;
        terms.source = new.source.map(|source| SettingsSource { branch: branch.into(), ..source });
    }
    Ok(())
}

/// A session whose project has lost its stored setup keeps the one that it has.
fn fallback(plan: &RunPlan, earlier: Option<&Terms>) -> Fallback {
    let current = Some(plan.work.stored_setup.clone()).filter(|stored| !stored.is_empty());
    Fallback {
        stored: current.or_else(|| earlier.map(Terms::stored_files)).unwrap_or_default(),
        needs_digest: plan.work.is_task && plan.sandbox.is_some(),
    }
}

/// The checks of a setup task are those of its proofs. Later runs of its session have those of its proven file.
fn settle_setup(work: &mut Work, history: &History) {
    work.is_after_setup = work.setup.is_none() && history.setup.is_some();
    let terms = &mut work.terms;
    if let Some(setup) = &mut work.setup {
        setup.is_current = history.terms.is_none() && terms.outdated.is_empty() && terms.problem.is_none();
        setup.earlier.clone_from(&history.setup);
        (terms.checks, terms.problem, terms.preview) = Default::default();
        terms.outdated.clear();
    } else if let Some(proven) = history.setup.as_ref().filter(|progress| progress.failure.is_none()) {
        terms.checks = CheckSettings::parse(proven.text.as_bytes()).unwrap_or_default();
        terms.outdated.clear();
    }
}

/// The tip to which merged work moves. Its settings would otherwise be hidden as the session's own edits.
fn merged_settings(work: &Work) -> Option<String> {
    work.merged.as_ref().filter(|merged| merged.has_trusted_base)?;
    Some(work.target.as_ref()?.tip.clone())
}

/// See [`Work::handed_by`].
fn handed_by(history: &History) -> Option<Vec<String>> {
    let handover =
        history.handover.as_ref().filter(|_| history.previous_run.is_none() && history.turns == 0)?;
    let givers = handover.predecessors.iter().filter(|_| !handover.merges_branch);
    Some(givers.map(|giver| giver.name.clone()).collect())
}

/// Completes `plan.work` once the tree is in place.
pub(super) async fn settle(receiver: Receiver<'_>, history: &History) -> Result<Work, Error> {
    let Receiver { progress, dir, plan } = receiver;
    let is_guarded = plan.start.is_guarded;
    let earlier = history.terms.clone();
    let mut work = plan.work.clone();
    work.owns_tree = dir.owns_tree(&plan.start.tree);
    work.handed_by = handed_by(history);
    work.target = work.target.or_else(|| history.change.target.clone());
    let mut trusted = Box::pin(settle_publishing(receiver, &mut work, history)).await?;
    let may_follow_merge = work.publishing.is_none()
        && work.owns_tree
        && history.previous_run.is_some()
        && !work.is_planning
        && work.action != Some(Action::Check)
        && plan.preview.is_none();
    let has_target = may_follow_merge && Box::pin(receiver.target_merged_pull(&mut work)).await?;
    if work.publishing.is_none() && !has_target {
        if work.is_update() {
            check_owns_tree(dir, plan)?;
        }
        let uploaded = history
            .newest_checkpoint
            .as_ref()
            .and_then(|newest| newest.checkpoint.line.uploaded_branch.as_deref());
        let usual_branch = work
            .target
            .as_ref()
            .map(|target| target.branch.as_str())
            .or(uploaded)
            .or_else(|| plan.repository.as_ref()?.branch());
        work.target =
            Box::pin(receiver.of_unpublished(&work, usual_branch, history.previous_run.is_some())).await?;
    }
    trusted.splice(..0, merged_settings(&work).filter(|_| has_target));
    if is_guarded && work.publishing.is_none() && plan.helped_session().is_none() {
        Box::pin(settle_unpublished(receiver, history, &mut trusted)).await?;
    }
    // A pull request has no say in the checks of those that build on it.
    let has_unmerged_base = work.publishing.as_ref().is_some_and(Publishing::has_unmerged_base);
    trusted.retain(|_| is_guarded || (has_unmerged_base && earlier.is_none()));
    let (owner, tree) = (dir.owner.clone(), plan.start.tree.clone());
    let stored = fallback(plan, earlier.as_ref());
    work.terms = match earlier {
        // No pull request has a say in its own checks, and all of them together are the change.
        None if let Some(target) = work.merge_order().map(|order| order.target.clone()) => {
            let first_commit = Some(target.clone());
            Terms {
                first_commit,
                ..run_blocking(move || owner.read_terms(tree, vec![target], stored)).await?
            }
        }
        // The cluster has copied them from the task, whose files need not have the commit that they were read from.
        Some(earlier) if (is_guarded && work.check_run.is_some()) || work.merge_order().is_some() => earlier,
        Some(earlier) if trusted.is_empty() && earlier.problem.is_none() => earlier,
        earlier => renew(earlier, run_blocking(move || owner.read_terms(tree, trusted, stored)).await?),
    };
    let uploaded =
        history.newest_checkpoint.as_ref().and_then(|newest| newest.checkpoint.line.uploaded_branch.clone());
    let branch = work.target.as_ref().map(|target| target.branch.clone()).or(uploaded).unwrap_or_default();
    if let Some(source) = work.terms.source.as_mut().filter(|source| source.branch.is_empty()) {
        source.branch.clone_from(&branch);
    }
    let base = history.base().or_else(|| work.terms.first_commit.clone().map(Base::at_start));
    work.base_rule = work.target.as_ref().zip(base).map(|(target, base)| target.rule(base));
    let moves_base = work.is_update() || work.merged.is_some();
    if let Some(rule) = work.base_rule.clone().filter(|_| moves_base && !is_guarded && !has_unmerged_base) {
        follow_checks(receiver, &mut work.terms, &rule, &branch).await?;
    }
    settle_setup(&mut work, history);
    if plan.preview.is_some() {
        // A preview runs no checks.
        work.terms.checks = CheckSettings::default();
        work.terms.problem = None;
        work.terms.outdated.clear();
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
            unapplied_settings: earlier.unapplied_settings,
            baseline: earlier.baseline,
            preview: if found.settings_commit.is_some() { found.preview } else { earlier.preview },
            ..found
        },
    }
}

/// A job: reads the terms from the first of the `trusted` commits that exists, or without any from the tree.
pub(super) fn read_terms(tree: PathBuf, trusted: Vec<String>, fallback: Fallback) -> Result<Terms, Error> {
    let (git, mut content) = (Git(&tree), Vec::new());
    let settings_commit = trusted.iter().find_map(|name| git.commit_of(name));
    if let Some(commit) = &settings_commit {
        content = git.file(commit, NAME)?.unwrap_or_default();
    } else if !trusted.is_empty() {
        return Err(Error::Failed(NO_TRUSTED_SETTINGS.into()));
    } else if let Ok(file) = super::Owner::default().open(&tree.join(NAME), Access::Read) {
        file.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    }
    let mut source = SettingsSource::default();
    if !project::has_setup(&content) {
        content = fallback.stored.get(NAME).cloned().unwrap_or_default().into();
        source.origin = if content.is_empty() { Origin::None } else { Origin::Stored };
        source.stored = fallback.stored;
    }
    let checks = lint(&content, "checks").and_then(|_| CheckSettings::parse(&content));
    let problem = checks.as_ref().err().map(|why| format!("{why:.300}"));
    let files = ProjectFiles { tree: &tree, commit: settings_commit.as_deref() };
    // A file that is no valid YAML is reported as such, if at all.
    let is_readable = problem.is_none() && Settings::parse(&content).is_ok();
    let has_record = is_readable && Sources::parse(&content) != Ok(None);
    let mut outdated = Vec::new();
    if has_record || (fallback.needs_digest && source.origin != Origin::Committed) {
        let comparison = files.compare(&content);
        source.digest = comparison.digest;
        source.has_uncommitted_sources = files.has_uncommitted(&comparison.sources);
        outdated.extend(comparison.differences.into_iter().filter(|_| has_record));
    }
    source.commit = settings_commit.clone().or_else(|| git.commit_of("HEAD")).unwrap_or_default();
    Ok(Terms {
        outdated,
        source: Some(source),
        checks: checks.unwrap_or_default(),
        problem,
        first_commit: git.commit_of("HEAD"),
        preview: PreviewSettings::parse(&content).ok().flatten(),
        settings_commit,
        ..Terms::default()
    })
}

/// A job: reads the section `workspace` from the `trusted` commit, or without one from the tree. If that has no setup, `stored` counts.
pub(super) fn settings(
    tree: PathBuf,
    trusted: Option<String>,
    stored: Option<String>,
) -> Result<Settings, Error> {
    let mut content = if let Some(commit) = &trusted {
        Git(&tree).file(commit, NAME)?.unwrap_or_default()
    } else {
        // This refuses a pipe or a huge file.
        Settings::read(&tree)?;
        std::fs::read(tree.join(NAME)).unwrap_or_default()
    };
    if let Some(stored) = stored.filter(|_| !project::has_setup(&content)) {
        content = stored.into();
    }
    let settings = Settings::parse(&content)?;
    let settings = ProjectFiles { tree: &tree, commit: trusted.as_deref() }.read_versions(settings);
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
    Ok(clean_verdict(serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))?, secrets))
}

pub(super) fn clean_verdict(mut verdict: Verdict, secrets: &[String]) -> Verdict {
    verdict.results.truncate(RESULTS_MAX);
    let texts = verdict
        .results
        .iter_mut()
        .flat_map(|result| result.name.iter_mut().chain([&mut result.command, &mut result.failure]));
    verdict.tests.truncate(RESULTS_MAX);
    let texts = texts.chain(verdict.tests.iter_mut().flat_map(Summary::texts_mut));
    verdict.last_lines =
        verdict.last_lines.take().and_then(|text| super::core::verdict::end_of(&redact(secrets, text)));
    let texts = texts.chain(verdict.gaps.unrun_files.names_mut()).chain(&mut verdict.gaps.outdated_build);
    let texts = texts.chain(&mut verdict.gaps.waived);
    let texts =
        texts.chain(verdict.gaps.coverage.iter_mut().flat_map(stratavore_test_report::Coverage::texts_mut));
    let strays = verdict.strays.iter_mut().flat_map(|strays| {
        [
            &mut strays.by_products,
            &mut strays.ignored,
            &mut strays.refs,
            &mut strays.scratch,
            &mut strays.setup_edits,
        ]
    });
    let lists =
        [&mut verdict.left_running, &mut verdict.rewritten, &mut verdict.setup_failure, &mut verdict.skipped]
            .into_iter()
            .chain([&mut verdict.named_failures, &mut verdict.undone_pushes, &mut verdict.rule_notes])
            .chain(strays)
            .flat_map(|list| {
                list.truncate(RESULTS_MAX);
                list
            });
    for text in texts.chain(lists).chain([&mut verdict.problem]) {
        *text = format!("{:.300}", redact(secrets, std::mem::take(text)).replace(char::is_control, " "));
    }
    verdict
}

/// What the entry point remembers of the task's tests. This blocks.
pub(super) fn read_test_history(dir: &SessionDir, secrets: &[String]) -> io::Result<TestHistory> {
    let file = dir.owner.open(&dir.coding_agent_home().join(TEST_HISTORY_FILE), Access::Read)?;
    let json = io::read_to_string(file.take(TEST_HISTORY_BYTES_MAX))?;
    Ok(serde_json::from_str(&redact(secrets, json))?)
}

/// The tests that the entry point has left at its end. This blocks.
pub(super) fn read_test_list(dir: &SessionDir, secrets: &[String]) -> io::Result<TestList> {
    let file = dir.owner.open(&dir.coding_agent_home().join(TESTS_FILE), Access::Read)?;
    // JSON escapes some characters.
    let json = io::read_to_string(file.take(2 * test_list::BYTES_MAX as u64))?;
    Ok(serde_json::from_str(&redact(secrets, json))?)
}

impl SessionRun {
    /// What an entry point beside the program needs to know of its start.
    pub(super) fn start_beside_program(&self) -> Start {
        let plan = &self.plan;
        let mut start = Start {
            command: Vec::new(),
            message: None,
            prompt: None,
            mail: Default::default(),
            ..plan.start.clone()
        };
        if plan.sandbox.is_some() {
            start.tree = workspace(&plan.project);
            start.dir = AGENT_HOME.into();
        }
        start
    }
}
