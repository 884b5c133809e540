//! The warden's part: finds or builds the environment of a new tree, and says what to mount at each start.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{LAYER_MARKER, Settings};
use stratavore_journal::names;
use stratavore_settings::remove::force_remove_dir;

use super::cache::{About, Cache};
use super::command::{SetupFailure, with_retries};
use super::{ENVIRONMENT, Steps, compose_command};
use crate::isolation::bubblewrap::Mount;
use crate::isolation::devcontainer::DevContainer;
use crate::isolation::docker::store_dir;
use crate::isolation::environment::{self, Variables};
use crate::isolation::sandbox::{OWN_PROGRAM, REAL_HOME, create_dir_with_mode, workspace};
use crate::isolation::start_log::{Phase, StartLog};
use crate::isolation::started::Started;
use crate::isolation::warden::Warden;
use crate::isolation::{DELIVER, Error, SandboxContext, say};

/// Beside a session's files: its [`Attachment`], and the link that keeps its environment.
const ATTACHMENT: &str = "environment";
const PIN: &str = "pin";
const DELIVERY_TIMEOUT: Duration = Duration::from_hours(3);

/// What a tree has got.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Attachment {
    /// Empty if the next start runs the setup inside the session.
    id: String,
    layers: Vec<String>,
    /// The name of the directory with what the session has written to its layers.
    changes: String,
}

/// An overlay. No sandbox can change one of the paths outside.
#[derive(Debug, Clone)]
pub(crate) struct Layer {
    pub(crate) lower: PathBuf,
    pub(crate) upper: PathBuf,
    pub(crate) work: PathBuf,
    pub(crate) to: PathBuf,
}

/// What a sandbox starts with.
#[derive(Debug, Default)]
pub(crate) struct Provided {
    pub(crate) image: String,
    pub(crate) mount: Option<Mount>,
    /// For a session that has to provide its tools and servers itself. A repair also gets the downloads of the last proof.
    pub(crate) installations: Vec<Mount>,
    pub(crate) layers: Vec<Layer>,
    /// That of the environment's Docker engine.
    pub(crate) docker_store: Option<PathBuf>,
    /// Copy the environment, but for these layers.
    pub(crate) delivery: Option<Vec<String>>,
    pub(crate) steps: Steps,
}

/// Call this when the tree in `files` is replaced.
pub(crate) fn forget_environment(files: &Path) {
    [ATTACHMENT, PIN].iter().for_each(|extension| drop(fs::remove_file(files.with_extension(extension))));
}

impl SandboxContext {
    pub(super) fn pin_file(&self) -> PathBuf {
        match &self.recipe.installation {
            Some(installation) => self.run.0.join(installation.pin_name()),
            None => self.files.with_extension(PIN),
        }
    }

    pub(super) fn cache(&self) -> Cache {
        Cache::new(&self.data_dir, self.sandbox.environment_bounds)
    }

    fn attachment(&self) -> Option<Attachment> {
        serde_json::from_slice(&fs::read(self.files.with_extension(ATTACHMENT)).ok()?).ok()
    }

    fn attach(&self, attachment: &Attachment) -> io::Result<()> {
        stratavore_settings::write::replace_private(
            &self.files.with_extension(ATTACHMENT),
            &serde_json::to_vec(attachment)?,
        )
    }

    pub(super) fn creation_commands(&self, file: &DevContainer) -> Vec<String> {
        if self.recipe.installation.is_some() {
            return Vec::new();
        }
        let pull = self.recipe.pull_command().filter(|_| self.sandbox.docker.is_some());
        let sidecars = file.sidecars.as_ref().filter(|_| self.sandbox.docker.is_some());
        // A service that fails is named when the session starts.
        let start = sidecars.map(|sidecars| {
            compose_command(&sidecars.services(), "up --wait --wait-timeout 300 --quiet-pull") + " || true"
        });
        let settings = &self.recipe.settings;
        let packages =
            super::packages::install_command(&settings.packages).filter(|_| self.sandbox.runtime.is_some());
        start
            .iter()
            .chain(&packages)
            .chain(&file.commands)
            .chain(settings.setup_commands())
            .cloned()
            .chain(pull)
            .collect()
    }

    fn needs_environment(&self, file: &DevContainer) -> bool {
        self.recipe.settings.has_setup() || !self.creation_commands(file).is_empty()
    }

    /// The variables of the launch that a build gets.
    pub(in crate::isolation) fn build_variables(&self) -> Variables {
        let names = self
            .recipe
            .variables
            .iter()
            .chain(&self.recipe.settings.secrets)
            .filter(|name| self.recipe.passes(name));
        names.filter_map(|name| Some((name.clone(), environment::given(name)?))).collect()
    }

    /// For a host on which the overlays could not be mounted.
    pub(crate) fn give_up_layers(&self, provided: &mut Provided, log: &mut StartLog) -> io::Result<()> {
        provided.delivery = self.runner_dir.as_ref().map(|_| Vec::new());
        if self.runner_dir.is_none() {
            say("the session's environment cannot be mounted, so what its setup has installed is missing");
            return Ok(());
        }
        if !self.recipe.is_due {
            log.warn(
                "the environment cannot be mounted any more, so its directories are as the setup left them"
                    .into(),
            );
        }
        self.attach(&Attachment { layers: Vec::new(), ..self.attachment().unwrap_or_default() })
    }
}

impl Warden<'_> {
    /// Gives a new tree its environment. `file.image` is the image that the host has, or empty.
    pub(crate) fn provide_environment(
        &self,
        file: &DevContainer,
        log: &mut StartLog,
    ) -> io::Result<Provided> {
        let mut provided = self.attach_environment(file, log)?;
        let SandboxContext { recipe, runner_dir, .. } = self.context;
        if runner_dir.is_some() && (recipe.repaired.is_some() || (recipe.is_due && provided.mount.is_none()))
        {
            provided.installations = self.find_installations(file);
            if recipe.repaired.is_some() {
                provided.installations.extend(self.context.downloads_for_repair(self.proof_key(file)));
            }
        }
        Ok(provided)
    }

    fn attach_environment(&self, file: &DevContainer, log: &mut StartLog) -> io::Result<Provided> {
        let (context, commands) = (self.context, self.context.creation_commands(file));
        let mut provided = Provided { image: file.image.clone(), ..Provided::default() };
        let is_new = context.attachment().is_none()
            && context.recipe.is_due
            && context.runner_dir.is_some()
            && context.needs_environment(file);
        if is_new {
            let attempt = || log.time(Phase::Environment, |log| self.find_or_build(file, log));
            match with_retries(context.recipe.retry, &context.run.0, Error::setup_failure, attempt) {
                Ok(About { refusal: Some(why), .. }) => {
                    log.note(format!("the setup runs again for each session, because {why}"));
                    context.attach(&Attachment::default())?;
                }
                Ok(about) => {
                    if !about.refused_hosts.is_empty() {
                        log.warn(format!(
                            "the setup was refused {}, so what it fetches from there may be missing",
                            super::some_of(&about.refused_hosts)
                        ));
                    }
                    let wanted = if context.sandbox.mounts_layers { about.layers } else { Vec::new() };
                    let layers = log.time(Phase::Environment, |_| self.worker.make_mount_points(&wanted))?;
                    let changes = format!("layers-{}", uuid::Uuid::new_v4().simple());
                    context.attach(&Attachment { id: about.id, layers, changes })?;
                }
                Err(why) => {
                    log.setup_failure = Some(why.to_string());
                    log.setup_output = why.setup_failure().map(|failure| failure.output.clone());
                    // A proof reports the failure itself, and nobody can resume it.
                    if !context.recipe.is_proof || context.run.0 == context.sessions_run.0 {
                        log.warn(format!(
                            "{why}; the session starts without anything that the setup installs"
                        ));
                        say(&format!("next: {}", why.next_step()));
                    }
                    return context.attach(&Attachment::default()).map(|()| provided);
                }
            }
        }
        let Some(attachment) = context.attachment() else { return Ok(provided) };
        let about = context.cache().read(&attachment.id).map(|entry| entry.about);
        let Some(about) = about.filter(|about| is_new || self.has_image_of(about)) else {
            if context.runner_dir.is_some() {
                self.set_up_inside(&attachment, log)?;
                provided.steps.commands = commands;
            }
            return Ok(provided);
        };
        context.cache().pin(&about.id, &context.pin_file()).ok();
        let files = context.cache().dir_of(&about.id).join("files");
        if about.committed_with.is_some() {
            provided.image = about.own_image();
        }
        provided.layers = self.prepare_layers(&attachment, &files, log)?;
        provided.docker_store = Some(store_dir(&files)).filter(|dir| dir.exists());
        provided.mount = Some(Mount::read_only(files, ENVIRONMENT));
        if context.recipe.is_due && context.runner_dir.is_some() {
            if is_new && attachment.layers.is_empty() {
                context.cache().claim_spare(&about.id, &context.files);
            }
            provided.delivery = Some(attachment.layers);
        }
        Ok(provided)
    }

    /// Copies the environment into the sandbox, but for the `mounted` layers.
    pub(in crate::isolation) fn deliver(
        &self,
        started: &Started,
        mounted: Vec<String>,
        log: &mut StartLog,
    ) -> Result<(), Error> {
        let command = [vec![OWN_PROGRAM.into(), DELIVER.into()], mounted].concat();
        let env = environment::for_build(
            Variables::new(),
            self.toolchains.variables.clone(),
            &self.context.sandbox,
        );
        let (_, output) = self.run_alone(started, self.job(command, env), DELIVERY_TIMEOUT)?;
        let result: Result<Option<String>, String> =
            serde_json::from_slice(&output).unwrap_or_else(|_| Err("the copy was killed".into()));
        result.map_err(Error::Delivery)?.into_iter().for_each(|text| log.warn(text));
        Ok(())
    }

    fn set_up_inside(&self, attachment: &Attachment, log: &mut StartLog) -> io::Result<()> {
        if !attachment.id.is_empty() {
            log.warn("the session's environment is gone from this host, so the setup runs again".into());
            // Its images were links into the environment.
            let store = store_dir(&self.context.files);
            if store.exists() {
                force_remove_dir(&store)?;
                log.warn("Docker starts without its images, containers and volumes".into());
            }
        }
        forget_environment(&self.context.files);
        Ok(())
    }

    pub(super) fn has_image_of(&self, about: &About) -> bool {
        about.committed_with.is_none()
            || self.images().is_some_and(|images| images.id_of(&about.own_image()).is_some())
    }

    fn prepare_layers(
        &self,
        attachment: &Attachment,
        files: &Path,
        log: &mut StartLog,
    ) -> io::Result<Vec<Layer>> {
        let (context, mut layers) = (self.context, Vec::new());
        for (number, name) in attachment.layers.iter().enumerate() {
            let (top, below) = name.split_once('/').unwrap_or_default();
            let to = if top == "tree" { workspace(&context.project) } else { REAL_HOME.into() }.join(below);
            if context.files.join(name).join(LAYER_MARKER).symlink_metadata().is_err() {
                log.warn(format!(
                    "{} was moved, and has lost what the setup had installed in it",
                    to.display()
                ));
                continue;
            }
            let [upper, work] = [context.files.with_file_name(&attachment.changes), context.run.layers()]
                .map(|dir| dir.join(number.to_string()));
            // An overlay has the mode of its upper directory, and PostgreSQL insists on its own.
            let mode = files.join(name).metadata()?.mode() & 0o777;
            for dir in [&upper, &work].into_iter().filter(|dir| !dir.exists()) {
                create_dir_with_mode(dir, mode | 0o700)?;
                lchown(dir, context.sandbox.bubblewrap.uid, context.sandbox.bubblewrap.uid)?;
            }
            layers.push(Layer { lower: files.join(name), upper, work, to });
        }
        Ok(layers)
    }

    /// Builds the environment of the tree ahead of any session.
    pub(crate) fn warm(&self, file: &DevContainer) -> Result<(), Error> {
        if !self.context.needs_environment(file) {
            return Ok(());
        }
        self.find_or_build(file, &mut StartLog::default())?
            .refusal
            .map_or(Ok(()), |why| Err(Error::NotKept(why)))
    }

    pub(super) fn key(&self, file: &DevContainer) -> io::Result<String> {
        let SandboxContext { sandbox, project, recipe, .. } = self.context;
        let system = match self.images() {
            Some(images) => images.id_of(&file.image).ok_or_else(|| io::Error::other("the image is gone"))?,
            None => {
                let toolchains = (&self.toolchains.variables, &self.toolchains.skeleton);
                fs::read_to_string("/etc/os-release").unwrap_or_default()
                    + &serde_json::to_string(&toolchains)?
            }
        };
        let (commands, variables) = (self.context.creation_commands(file), self.context.build_variables());
        // A setup can have gone on without what these would have let it fetch.
        let reach = (
            &sandbox.listed_remotes,
            &sandbox.private_addresses,
            sandbox.redirection.is_some(),
            sandbox.docker.is_some(),
        );
        let all = (
            project,
            system,
            sandbox.bubblewrap.uid,
            commands,
            &recipe.inputs,
            file.effects_on_setup(),
            variables,
            reach,
        );
        let mut json = serde_json::to_vec(&all)?;
        // The environments of earlier releases keep their keys.
        if recipe.settings.sets_variables() {
            let Settings { tools, env, registries, ca_file, .. } = &recipe.settings;
            json.extend(serde_json::to_vec(&(tools, env, registries, ca_file))?);
        }
        if !recipe.settings.servers.is_empty() {
            json.extend(serde_json::to_vec(&super::servers::packages_of(&recipe.settings.servers))?);
        }
        Ok(names::with_content_hash("", &json))
    }

    /// See [`About::proof_key`].
    fn proof_key(&self, file: &DevContainer) -> String {
        let SandboxContext { sandbox, project, recipe, .. } = self.context;
        let all = serde_json::json!([
            project,
            recipe.person,
            file.image,
            sandbox.bubblewrap.uid,
            self.context.build_variables()
        ]);
        names::with_content_hash("", all.to_string().as_bytes())
    }

    /// Sessions that want the same key wait for one build, and share its failure too.
    pub(super) fn find_or_build(&self, file: &DevContainer, log: &mut StartLog) -> Result<About, Error> {
        let cache = self.context.cache();
        let person = &self.context.recipe.person;
        let key = self.key(file).map_err(Error::Cache)?;
        if let Some(about) = self.search(&key).map_err(Error::Cache)?.accept(log) {
            return Ok(about);
        }
        let marker = self.context.run.0.join(super::AWAITING_BUILD_FILE);
        let await_turn = |file: File| await_turn(file, &marker);
        if !person.is_empty() {
            // A build from the base branch will serve this person too.
            cache.turn_file(&key, "").and_then(await_turn).map_err(Error::Cache)?;
        }
        let (mut turn, failure) = cache.turn_file(&key, person).and_then(await_turn).map_err(Error::Cache)?;
        let search = self.search(&key).map_err(Error::Cache)?;
        match search.accept(log) {
            Some(about) => return Ok(about),
            None if !failure.is_empty() => {
                return Err(Error::AwaitedSetup(
                    serde_json::from_str(&failure).unwrap_or_else(|_| SetupFailure::new(failure)),
                ));
            }
            None => turn.set_len(0).map_err(Error::Cache)?,
        }
        if let Some(why) = search.difference {
            log.note(format!("the environment is built again, because {why}"));
        }
        self.build_and_keep(key, file).inspect_err(|why| {
            let json = why.setup_failure().and_then(|failure| serde_json::to_string(failure).ok());
            turn.write_all(json.unwrap_or_else(|| why.to_string()).as_bytes()).ok();
        })
    }

    fn build_and_keep(&self, key: String, file: &DevContainer) -> Result<About, Error> {
        let is_installation = self.context.recipe.installation.is_some();
        let installations = if is_installation { Vec::new() } else { self.provide_installations(file) };
        let cache = self.context.cache();
        let pin = self.context.pin_file();
        cache.trim();
        let note = self.context.run.0.join(super::BUILD_DIR_FILE);
        let built = cache.begin().and_then(|(id, _lock)| {
            fs::write(&note, serde_json::to_vec(&cache.dir_of(&id))?)?;
            let is_proof = self.context.recipe.is_proof;
            let shares_downloads = is_proof || self.context.run.0 == self.context.sessions_run.0;
            let proof_key = is_proof.then(|| self.proof_key(file));
            let about = About { id, key, shares_downloads, proof_key, is_installation, ..About::default() };
            let built = self.build(about, file, installations)?;
            built.iter().try_for_each(|about| cache.keep(about, &pin)).map(|()| built)
        });
        fs::remove_file(note).ok();
        cache.trim();
        built.map_err(Error::Cache).flatten()
    }
}

/// Locks the file. Also returns the failure of the build that this has waited for, if any. `marker` exists meanwhile.
fn await_turn(mut file: File, marker: &Path) -> io::Result<(File, String)> {
    let mut failure = String::new();
    if file.try_lock().is_err() {
        say("waiting for another session's build of the same environment");
        File::create(marker)?;
        let began = std::time::Instant::now();
        file.lock()?;
        if began.elapsed() >= super::LONG_BUILD {
            // Many tasks can have gathered. Each holds the lock for a moment, so that they do not all start at once.
            std::thread::sleep(Duration::from_secs(1));
        }
        fs::remove_file(marker)?;
        file.read_to_string(&mut failure)?;
    }
    Ok((file, failure))
}
