//! The host agent's part in environments: it lists and clears them, tells the scheduler of them, and keeps that of a project's base
//! branch ready when the leader asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use stratavore_journal::names;
use stratavore_proto::{GIT_TOKEN, v1};
use stratavore_settings::dirs::CURRENT_EXE;
use stratavore_settings::project::{NAME, lacks_setup};
use tracing::warn;

use super::repository::contents::{Commits, Session, Source};
use super::repository::{Fetch, Repository};
use super::start_log::Progress;
use super::{Error, Owner, SessionDir, Sessions, force_remove_dir, journal, run_blocking, sandboxes};
use crate::egress::rules::Rules;
use crate::isolation::sandbox::{RunDir, Sandbox};
use crate::isolation::setup::Recipe;
use crate::isolation::setup::cache::{Bounds, Cache, Entry};
use crate::isolation::warden;
use crate::isolation::{SandboxContext, WARM, environment};
use crate::machine::memory::{COMMAND_SCORE, set_oom_score};

const FEATURES_MAX: usize = 64;
/// A reply must fit into a frame.
const LISTED_MAX: usize = 1000;
/// How soon a setup that has failed is tried again, although nothing has changed.
const RETRY_INTERVAL: Duration = Duration::from_mins(30);
/// The leader asks every minute, so after this time it has stopped asking.
const ORDER_LIFETIME: Duration = Duration::from_mins(3);
const BUILD_NICENESS: i32 = 10;

/// By project, how keeping it warm has gone.
pub(super) type Warmed = Mutex<BTreeMap<String, Warmth>>;

#[derive(Debug, Default)]
pub(super) struct Warmth {
    asked_at: Option<Instant>,
    problem: Option<String>,
    /// The last build: a hash of all that it depended on, when it ended, and how.
    built: Option<(String, Instant, Result<(), String>)>,
}

impl Sessions {
    /// How long the host keeps what sessions have left.
    pub(super) fn retention(&self) -> Duration {
        Duration::from_hours(24 * u64::from(self.config.retain_days))
    }

    pub(super) fn environment_bounds(&self) -> Bounds {
        Bounds { bytes: self.config.environments_bytes, age: self.retention().max(Duration::from_hours(1)) }
    }

    pub(super) fn environments(&self) -> Cache {
        Cache::new(self.registry.data_dir().root(), self.environment_bounds())
    }

    /// Runs until the host agent exits.
    pub(super) async fn keep_spares(self: Arc<Self>) {
        const INTERVAL: Duration = Duration::from_secs(1);
        let disk = crate::machine::disk::Disk::new(self.registry.data_dir().root());
        loop {
            tokio::time::sleep(INTERVAL).await;
            let cache = self.environments();
            let free_bytes =
                disk.space().map_or(0, |space| space.available.saturating_sub(4 * space.scarce_below()));
            if let Err(error) = run_blocking(move || Ok(cache.keep_spares(free_bytes)?)).await {
                tracing::warn!(%error, "an environment has no spare copy, so its sessions start more slowly");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Those of setups.
    async fn usable_environments(&self) -> impl Iterator<Item = Entry> {
        let cache = self.environments();
        run_blocking(move || Ok(cache.list()))
            .await
            .unwrap_or_default()
            .into_iter()
            .filter(|entry| !entry.is_retired && !entry.about.is_installation)
    }

    /// Sorted, so that using an environment does not change the list.
    pub(super) async fn environment_features(&self) -> BTreeSet<String> {
        let kept =
            self.usable_environments().await.map(|entry| entry.about).filter(|about| about.refusal.is_none());
        let features = kept.flat_map(|about| {
            let of_base = about.person.is_empty().then(|| names::environment_feature(&about.project, "", ""));
            of_base.into_iter().chain([names::environment_feature(
                &about.project,
                &about.person,
                &about.inputs,
            )])
        });
        features.take(FEATURES_MAX).collect()
    }

    fn warm_problems(&self, project: &str) -> BTreeMap<String, String> {
        let mut warmed = self.warmed.lock();
        warmed.retain(|_, warmth| warmth.asked_at.is_some_and(|at| at.elapsed() < ORDER_LIFETIME));
        let asked = warmed.iter().filter(|(name, _)| ["", name].contains(&project));
        asked.filter_map(|(name, warmth)| Some((name.clone(), warmth.problem.clone()?))).collect()
    }

    pub(crate) async fn list_environments(
        &self,
        asked: v1::EnvironmentsStream,
    ) -> Result<v1::EnvironmentsReply, Error> {
        let (cache, problems) = (self.environments(), self.warm_problems(&asked.project));
        let list = move || {
            let mut entries = cache.list();
            entries.retain(|Entry { about, .. }| {
                (asked.project.is_empty() || about.project == asked.project)
                    && about.id.starts_with(&asked.id)
                    && (asked.person.is_empty() || about.person.is_empty() || about.person == asked.person)
            });
            if asked.clears {
                entries
                    .iter_mut()
                    .try_for_each(|entry| cache.clear(&entry.about.id).map(|()| entry.is_retired = true))?;
                std::thread::Builder::new().spawn(move || cache.trim())?;
            }
            Ok(entries.into_iter().take(LISTED_MAX).map(to_proto).collect())
        };
        Ok(v1::EnvironmentsReply { environments: run_blocking(list).await?, problems })
    }

    /// Begins to warm a project, unless that is under way.
    pub(crate) fn keep_warm(self: &Arc<Self>, order: v1::WarmStream) -> v1::EnvironmentsReply {
        let (sessions, project) = (Arc::clone(self), order.project.clone());
        self.warmed.lock().entry(project.clone()).or_default().asked_at = Some(Instant::now());
        let problems = self.warm_problems(&project);
        if let Ok(guard) = self.lock_of(&format!("warming {project}")).try_lock_owned() {
            tokio::spawn(async move {
                // One at a time, since no runner's limits apply.
                let _guards = (guard, sessions.lock_of("warming").lock_owned().await);
                let root = sessions.registry.data_dir().sessions().join("warming");
                let remove =
                    |dir: std::path::PathBuf| sessions.run_tree_job(move || Ok(force_remove_dir(&dir)?));
                remove(root.clone()).await.ok();
                let session = names::with_content_hash("warm-", project.as_bytes());
                let warmed = Box::pin(
                    sessions
                        .warm(&order, SessionDir { session, root: root.clone(), owner: Owner::default() }),
                )
                .await;
                remove(root).await.ok();
                let problem = warmed.err().map(|error| error.to_string());
                let before = std::mem::replace(
                    &mut sessions.warmed.lock().entry(project.clone()).or_default().problem,
                    problem.clone(),
                );
                if let Some(problem) = problem.filter(|problem| before.as_ref() != Some(problem)) {
                    warn!(project, problem, "a project's environment cannot be kept ready");
                }
            });
        }
        v1::EnvironmentsReply { problems, ..Default::default() }
    }

    async fn warm(&self, order: &v1::WarmStream, dir: SessionDir) -> Result<(), Error> {
        let (project, sandbox) =
            (&order.project, self.describe_sandbox(&order.sandbox.clone().unwrap_or_default(), (0, 0))?);
        let session_dir = &dir.for_sandbox(&sandbox, project);
        session_dir.create_sandbox_dirs(&sandbox)?;
        let secret = |name| {
            order.secrets.iter().find(|var| var.name == name).map(|var| var.value.clone()).unwrap_or_default()
        };
        let login = v1::GitLogin { username: secret("GIT_USERNAME"), token: secret(GIT_TOKEN) };
        let (repository, gateway) =
            (&Repository::from(order.repository.clone().unwrap_or_default()), self.gateway("", 0));
        let remote = &self.remote(repository, login.clone(), &sandbox.listed_remotes, false)?;
        let fetch =
            Fetch { progress: &Progress::unseen(self, &gateway), session_dir, project, repository, remote };

        let cause = self.cause_of_build(order, fetch.fetch().await?.commit()).await;
        let last = self.warmed.lock().get(project).and_then(|warmth| warmth.built.clone());
        if let Some((.., result)) = last.filter(|(known, at, result)| {
            *known == cause && (result.is_ok() || at.elapsed() < RETRY_INTERVAL)
        }) {
            return result.map_err(Error::Failed);
        }
        let found = fetch
            .make_tree(
                "stratavore/setup",
                None,
                self.tree_maker(session_dir, project, super::spare_trees::FileTime::Now),
            )
            .await?;
        let session = Session {
            progress: fetch.progress,
            dir: session_dir,
            project,
            tree: &session_dir.tree_dir(),
            sandbox: Some(&sandbox),
        };
        let rules = order.sandbox.clone().unwrap_or_default().rules.unwrap_or_default();
        let source = Source { url: repository.url().into(), login, rules, trusted: None };
        let commits = Commits { own: found.commit().cloned(), ..Commits::default() };
        // A setup that needs what is missing fails, and says so.
        Box::pin(session.provide(source, commits)).await?;
        let result =
            self.build_ahead(order, session_dir.clone(), sandbox).await.map_err(|error| error.to_string());
        let built = (self.cause_of_build(order, found.commit()).await, Instant::now(), result.clone());
        self.warmed.lock().entry(project.clone()).or_default().built = Some(built);
        result.map_err(Error::Failed)
    }

    /// Changes with the project, with its base branch, and when one of its environments is retired.
    async fn cause_of_build(&self, order: &v1::WarmStream, commit: Option<&String>) -> String {
        let kept = self.usable_environments().await.map(|entry| entry.about);
        let ids: BTreeSet<_> = kept
            .filter(|about| about.project == order.project && about.person.is_empty())
            .map(|about| about.id)
            .collect();
        names::with_content_hash(&format!("{commit:?}{ids:?}"), &order.encode_to_vec())
    }

    /// Runs a warden without a runner, which asks nobody and pushes nothing.
    async fn build_ahead(
        &self,
        order: &v1::WarmStream,
        dir: SessionDir,
        mut sandbox: Sandbox,
    ) -> Result<(), Error> {
        let (project, data_dir) = (order.project.clone(), self.registry.data_dir().root().to_owned());
        let rules = order.sandbox.clone().unwrap_or_default().rules.unwrap_or_default();
        let variables = order.variables.iter().map(|var| var.name.clone()).collect();
        let mut beside = super::stored_setup::files_of(order.stored_setup.as_ref());
        let describe = move || {
            let stored = beside.remove(NAME).filter(|_| lacks_setup(&dir.tree_dir()));
            dir.owner.place_stored(dir.tree_dir(), beside)?;
            sandbox.pinned =
                sandboxes::pin(&sandbox, (&dir.owner, dir.tree_dir(), None), None, Default::default())?.0;
            let (settings, inputs) = (
                dir.owner.settings(dir.tree_dir(), None, stored.clone())?,
                dir.owner.inputs_hash(dir.tree_dir(), stored.clone())?,
            );
            let (run, file) = (RunDir(dir.root.join("run")), dir.root.join("context.json"));
            sandbox.pinned.registries = dir.owner.used_registries(dir.tree_dir(), None, stored)?;
            sandbox.add_registries_of_host();
            let hosts = super::used_registries::hosts_with(&rules, &sandbox.pinned.registries);
            Rules { network: rules.network, hosts, ..Rules::default() }.save(&run.0)?;
            let context = SandboxContext {
                sandbox,
                project,
                session: dir.session.clone(),
                subdirectory: String::new(),
                files: dir.writable_dir(),
                history: dir.shared_history().packs.0,
                recipe: Recipe { settings, inputs, is_due: true, variables, ..Recipe::default() },
                agent_home: dir.coding_agent_home(),
                sessions_run: run.clone(),
                run,
                data_dir,
                runner_dir: None,
            };
            Ok(std::fs::write(&file, serde_json::to_vec(&context)?).map(|()| file)?)
        };
        let file = run_blocking(describe).await?;
        let env = crate::runner::base_environment()
            .into_iter()
            .chain(environment::for_outside([&order.secrets[..], &order.variables].concat(), &self.config));
        let mut command = tokio::process::Command::new(CURRENT_EXE);
        command.arg(WARM).arg(&file).current_dir("/").env_clear().envs(env.map(|var| (var.name, var.value)));
        command
            .env("STRATAVORE_PROJECT", &order.project)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut child = command.spawn()?;
        let _lifeline = child.stdin.take();
        if child.wait().await?.success() {
            return Ok(());
        }
        let why = std::fs::read_to_string(file.with_extension("failure"))
            .unwrap_or_else(|_| "the build was killed".into());
        let secrets = order
            .secrets
            .iter()
            .map(|var| var.value.clone())
            .filter(|value| value.len() >= journal::SECRET_BYTES_MIN);
        Err(Error::Failed(format!(
            "{:.600}; a launch shows the output",
            journal::redact(&Vec::from_iter(secrets), why)
        )))
    }
}

/// The entry point of a build that no session waits for. Its argument is the file of its [`SandboxContext`]. It ends when its stdin does.
pub fn warm_main() -> ExitCode {
    set_oom_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    rustix::process::nice(BUILD_NICENESS).ok();
    rustix::process::setsid().ok();
    std::thread::spawn(|| {
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).ok();
        rustix::process::kill_current_process_group(rustix::process::Signal::KILL)
    });
    let file = std::path::PathBuf::from(std::env::args_os().nth(2).unwrap_or_default());
    let context = serde_json::from_slice(&std::fs::read(&file).unwrap_or_default())
        .map_err(|error| std::io::Error::other(error).into());
    let warmed = context.and_then(|context| warden::warm(&context, &sandboxes::SessionFiles::of(&context)));
    ExitCode::from(u8::from(
        warmed.map_err(|why| std::fs::write(file.with_extension("failure"), why.to_string())).is_err(),
    ))
}

fn to_proto(Entry { about, sessions, used_ms, is_retired }: Entry) -> v1::Environment {
    v1::Environment {
        id: about.id,
        host: String::new(),
        project: about.project,
        person: about.person,
        image: about.image,
        setup: about.refusal.map_or(about.setup, |why| format!("(not kept, because {why})")),
        bytes: about.bytes,
        files: about.files,
        build_ms: about.build_ms,
        created_at_unix_ms: about.created_ms.cast_signed(),
        used_at_unix_ms: used_ms.cast_signed(),
        sessions: sessions.try_into().unwrap_or(u32::MAX),
        cleared: is_retired,
    }
}
