//! The warden's part of a build: runs the builder in a sandbox of its own, and judges what that has left.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stratavore_journal::progress::format_size;
use stratavore_settings::remove::force_remove_dir;

use super::builder::{Contents, DOWNLOADS_FILE, LAYERS_MAX, ORDER_FILE, Order, RESULT_FILE};
use super::cache::About;
use super::command::SetupFailure;
use super::{Provided, SOURCE, Usage};
use crate::isolation::bubblewrap::Mount;
use crate::isolation::devcontainer::DevContainer;
use crate::isolation::docker::{StopFor, store_dir};
use crate::isolation::sandbox::{OWN_PROGRAM, RunDir, Sandbox, create_dir_with_mode, read_left_file};
use crate::isolation::start_log::StartLog;
use crate::isolation::started::Started;
use crate::isolation::warden::Warden;
use crate::isolation::wire::{self, Exit, Request};
use crate::isolation::{BUILD, Error, SandboxContext, environment, say, workspace_dir};

/// For copying the tree and searching the result, beyond the time of the commands.
const BUILD_MARGIN: Duration = Duration::from_hours(1);

impl SandboxContext {
    /// Makes the empty files of a build in `dir`.
    fn for_build(&self, dir: &Path) -> io::Result<Self> {
        let context = Self {
            sandbox: Sandbox { allows_host_login: false, ..self.sandbox.without_personal_parts() },
            subdirectory: String::new(),
            files: dir.join("files"),
            run: RunDir(dir.join("run")),
            ..self.clone()
        };
        context.sandbox.create_files_dir(&context.files)?;
        create_dir_with_mode(&context.files.join("tree"), 0o755)?;
        context.sandbox.hand_over(&context.files.join("tree"))?;
        Ok(context)
    }

    /// The session's tree, and earlier downloads. An installation gets neither.
    fn inputs_of_build(&self, about: &About) -> Vec<Mount> {
        if about.is_installation {
            return Vec::new();
        }
        let source = Mount::read_only(workspace_dir::path(&self.files), SOURCE);
        [source].into_iter().chain(self.earlier_downloads(about)).collect()
    }

    /// Keeps what the failed build in `files` has downloaded, for the next proof. Without a key, it serves no session.
    fn keep_downloads(&self, about: &About, files: &Path) -> io::Result<()> {
        let fits =
            |usage: &Usage| usage.secret_in.is_none() && usage.bytes <= self.sandbox.environment_bounds.bytes;
        let Some(usage) = read_left_file(files, DOWNLOADS_FILE).filter(fits) else { return Ok(()) };
        force_remove_dir(&store_dir(files))?;
        let refusal = Some("its setup failed; only its downloads remain for the next proof".into());
        let kept =
            About { key: String::new(), refusal, files: usage.files, bytes: usage.bytes, ..about.clone() };
        self.cache().keep(&kept, &self.pin_file())
    }

    /// Adds what the build has left in Docker and in the container's own files, and decides whether all that can be kept.
    fn complete(
        &self,
        started: &mut Started,
        mut contents: Contents,
        about: &mut About,
    ) -> Result<Contents, Error> {
        let secrets =
            Vec::from_iter(self.recipe.settings.secrets.iter().filter_map(|name| environment::given(name)));
        if let Some(engine) = started.engine.take() {
            contents
                .add(engine.stop(StopFor::Environment { secrets: secrets.clone() }).map_err(Error::Docker)?);
        }
        let mut changed_with = None;
        if let Some(runtime) = &self.sandbox.runtime {
            let connection = started.control.open_connection()?;
            wire::send(&connection, &Request::ImageChanges(secrets), &[])?;
            let changes: Usage = wire::receive(&connection)?.0;
            changed_with = (changes.files > 0).then_some(runtime);
            contents.add(changes);
        }
        about.refusal = refusal(&contents, self);
        if let Some(runtime) = changed_with.filter(|_| about.refusal.is_none()) {
            runtime.commit(&started.name, &about.own_image())?;
            about.committed_with = Some(runtime.clone());
        }
        Ok(contents)
    }
}

impl Warden<'_> {
    /// Completes `about`. The inner error is that of the setup.
    pub(super) fn build(
        &self,
        mut about: About,
        file: &DevContainer,
        installations: Vec<Mount>,
    ) -> io::Result<Result<About, Error>> {
        let (began, dir, recipe) =
            (Instant::now(), self.context.cache().dir_of(&about.id), &self.context.recipe);
        let context = self.context.for_build(&dir)?;
        let warden = self.at(&context);
        let mut mounts = warden.prepare_mounts()?;
        mounts.extend(installations);
        mounts.extend(self.context.inputs_of_build(&about));

        let order = Order {
            commands: context.creation_commands(file),
            timeout: recipe.timeout(),
            secrets: recipe.settings.secrets.clone(),
            has_docker: context.sandbox.docker.is_some(),
            settings: recipe.settings.clone(),
            keeps_downloads: about.proof_key.is_some(),
            installation: recipe.installation.clone(),
        };
        context.run.show_file(ORDER_FILE, serde_json::to_vec(&order)?)?;

        say(&order.announcement());
        let bare = Provided { image: file.image.clone(), ..Provided::default() };
        let mut started = match warden.start_sandbox(&bare, file, &mounts, None) {
            Ok(started) => started,
            Err(why) => return Ok(Err(why)),
        };
        let limit = order
            .timeout
            .saturating_mul(
                (order.commands.len() + recipe.settings.tools.len() + recipe.settings.servers.len()) as u32,
            )
            .saturating_add(BUILD_MARGIN);
        let (exit, refused_hosts) = self.egress.with_refused_targets(|| {
            let defaults = warden.begin(&started, file, &mut StartLog::default());
            let env = environment::for_build(context.build_variables(), defaults, &context.sandbox);
            warden.run_alone(&started, warden.job(vec![OWN_PROGRAM.into(), BUILD.into()], env), limit)
        });
        about.refused_hosts = refused_hosts;
        let mut result = match exit {
            Ok((Exit::Code(0), _)) => read_result(&context.files).map_err(|failure| {
                Error::Setup(SetupFailure { refused_hosts: about.refused_hosts.clone(), ..failure })
            }),
            _ => Err(Error::Setup(SetupFailure::new("the setup was killed, or has filled the disk"))),
        };
        result = result.and_then(|contents| context.complete(&mut started, contents, &mut about));
        started.finish();
        workspace_dir::take_apart(&context.files, &context.project)?;
        force_remove_dir(&context.run.0)?;
        about.project.clone_from(&context.project);
        about.person.clone_from(&recipe.person);
        about.created_ms = stratavore_settings::clock::unix_ms();
        if result.is_err() && order.keeps_downloads {
            self.context.keep_downloads(&about, &context.files)?;
        }
        if about.refusal.is_some() {
            about.proof_key = None;
            force_remove_dir(&store_dir(&context.files))?;
            result = force_remove_dir(&context.files).map(|()| Ok(Contents::default()))?;
        }
        Ok(result.map(|contents| About {
            is_provisional: contents.is_provisional,
            inputs: recipe.inputs.clone(),
            image: file.image.clone(),
            setup: format!("{:.200}", order.label()),
            files: contents.files,
            bytes: contents.bytes,
            build_ms: began.elapsed().as_millis().try_into().unwrap_or(u64::MAX),

            layers: contents
                .layers
                .into_iter()
                .map(|(_, name)| name)
                .filter(|name| can_be_layer(&context.files, name))
                .take(LAYERS_MAX)
                .collect(),
            ..about
        }))
    }
}

pub(super) fn read_result(files: &Path) -> Result<Contents, SetupFailure> {
    read_left_file(files, RESULT_FILE)
        .unwrap_or_else(|| Err(SetupFailure::new("the result of the setup cannot be read")))
}

fn refusal(contents: &Contents, context: &SandboxContext) -> Option<String> {
    let is_too_large = contents.bytes > context.sandbox.environment_bounds.bytes;
    let too_large = || {
        format!("it writes {}, more than the host's agent.environments_bytes", format_size(contents.bytes))
    };
    contents
        .secret_in
        .as_ref()
        .map(|file| format!("it writes a secret into {file:.200}"))
        .or_else(|| {
            contents.unreadable.as_ref().map(|file| format!("only another user can read {file:.200}"))
        })
        .or_else(|| is_too_large.then(too_large))
}

/// The name comes from inside, and ends up in the options of a mount.
fn can_be_layer(files: &Path, name: &str) -> bool {
    let is_real = |files: PathBuf| {
        files
            .join(name)
            .canonicalize()
            .is_ok_and(|real| real.is_dir() && real.as_os_str() == files.join(name).as_os_str())
    };
    (name.starts_with("tree/") || name.starts_with("home/"))
        && name.chars().all(|c| c.is_alphanumeric() || "/._-@+ ".contains(c))
        && files.canonicalize().is_ok_and(is_real)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn x6_a_layer_is_a_directory_of_the_environment_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        ["tree/a/b", "tree/c,d", "agent/e"]
            .iter()
            .for_each(|name| fs::create_dir_all(dir.path().join(name)).unwrap());
        std::os::unix::fs::symlink(dir.path().join("agent"), dir.path().join("tree/link")).unwrap();
        assert!(can_be_layer(dir.path(), "tree/a/b"));
        for name in [
            "tree/link",
            "tree/link/e",
            "tree/../agent",
            "tree/c,d",
            "agent/e",
            "tree/",
            "tree/.",
            "tree/none",
        ] {
            assert!(!can_be_layer(dir.path(), name), "{name}");
        }
    }
}
