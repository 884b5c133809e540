//! Fetches the images, features and URLs that a repository's files name (rule X6 in docs/internals/protocol.md).
//!
//! Reading those files is not enough: a registry redirects, names a server for its tokens, and has images with instructions of their own.
//! So podman and the command line for features run in a network namespace whose only way out is an egress proxy. That one allows every
//! public address, and no step of a build can reach it. Docker's daemon fetches by itself, so with Docker only the names are checked.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use super::build_store::BuildStore;
use super::registries::{server_of, sources_in};
use crate::egress::rules::Rules;
use crate::egress::{self, Egress, git, refused_address};
use crate::isolation::environment::{proxy_variables, remove_given};
use crate::isolation::images::{BUILT, Images, full_name, run_with_progress};
use crate::isolation::sandbox::{RunDir, create_dir_with_mode};
use crate::isolation::warden::Warden;
use crate::isolation::{Error, SandboxContext, build};

/// Shows podman the file `$0` in place of those with logins that it reads whichever file it is told to use, and then runs it.
const COVER_LOGINS: &str = r#"for file in "${XDG_CONFIG_HOME:-$HOME/.config}/containers/auth.json" "$HOME/.dockercfg"; do
  [ ! -f "$file" ] || mount --bind "$0" "$file" || exit
done
exec "$@""#;

pub(in crate::isolation) struct Fetcher<'a> {
    /// Its sandboxes reach public addresses, and those that the operator has allowed.
    pub(super) warden: Warden<'a>,
    pub(in crate::isolation) images: &'a Images,
    /// The pid of the process that holds podman's network namespace.
    holder: Option<i32>,
}

impl Warden<'_> {
    pub(super) fn with_fetcher<T>(
        &self,
        images: &Images,
        work: impl FnOnce(&Fetcher<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let context = SandboxContext { run: RunDir(self.context.run.fetcher()), ..self.context.clone() };
        let SandboxContext { sandbox, run, .. } = &context;
        create_dir_with_mode(&run.0, 0o700)?;
        create_dir_with_mode(&run.shown().join("bin"), 0o755)?;
        run.show_file("bin/stratavore-agent", "")?;
        Rules { network: "open".into(), ..Rules::default() }.save(&run.0)?;
        let config = std::env::var_os("DOCKER_CONFIG")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".docker")))
            .and_then(|dir| serde_json::from_slice(&fs::read(dir.join("config.json")).ok()?).ok());
        let logins = sandbox.trusted_registries.logins_in(&config.unwrap_or_default());
        fs::write(run.0.join("config.json"), logins.to_string())?;
        fs::write(run.0.join("no-logins.json"), "{}")?;

        let mut private_addresses = sandbox.trusted_registries.addresses();
        private_addresses.push(sandbox.private_addresses.clone());
        let egress = Egress::new(egress::Settings {
            project: context.project.clone(),
            shared_dir: run.0.clone(),
            runner_dir: None,
            private_addresses: private_addresses.join(","),
            announcements_target: None,
            hostname: String::new(),
            git: git::Git::new(Vec::new(), None, String::new())?,
        });
        let warden = Warden { egress, toolchains: Arc::default(), ..self.at(&context) };
        let holder =
            (!images.runtime.is_docker).then(|| warden.start(build::network_holder(&context, images), None));
        let holder = holder.transpose()?;
        let fetched = work(&Fetcher { warden, images, holder: holder.as_ref().map(|holder| holder.pid) });
        holder.map(|holder| holder.finish());
        fetched
    }
}

impl Fetcher<'_> {
    /// Docker's `config.json`, with only the logins of trusted registries.
    pub(super) fn logins(&self) -> PathBuf {
        self.warden.context.run.0.join("config.json")
    }

    /// Builds the image `tag`. Only podman has a `store`.
    pub(in crate::isolation) fn build(
        &self,
        store: Option<&BuildStore<'_>>,
        tag: &str,
        arguments: &[String],
    ) -> io::Result<()> {
        self.images.mark(tag);
        let Some(store) = store else {
            let mut command = self.command(&["build", "--force-rm", "--tag", tag]);
            command.args(arguments);
            return run_with_progress(command);
        };
        // To tag a cached result itself, the build would have to read a store by its path, which its policy forbids.
        let (mut command, id_file) = (self.launcher(), self.warden.context.run.0.join("image-id"));
        store.append_build(&mut command);
        command.args(["--force-rm", "--iidfile"]).arg(&id_file).args(arguments);
        run_with_progress(command)?;
        store.tag(fs::read_to_string(id_file)?.trim().trim_start_matches("sha256:"), tag)
    }

    /// The runtime, for a subcommand that fetches.
    fn command(&self, arguments: &[&str]) -> Command {
        let (runtime, mut command) = (&self.images.runtime, self.launcher());
        command.arg(&runtime.program).args(runtime.global_options()).args(arguments);
        command
    }

    /// Runs its arguments with the fetcher's network and logins.
    fn launcher(&self) -> Command {
        let (runtime, dir) = (&self.images.runtime, &self.warden.context.run.0);
        let mut command = match self.holder {
            None => Command::new("env"),
            Some(_) if runtime.is_rootless() => runtime.command(&["unshare", "nsenter"]),
            Some(_) => Command::new("nsenter"),
        };
        remove_given(&mut command);
        if let Some(pid) = self.holder {
            command.arg(format!("--net=/proc/{pid}/ns/net"));
            command.args(["unshare", "--mount", "--propagation=slave"]);
            command.args(["sh", "-c", COVER_LOGINS]).arg(dir.join("no-logins.json"));
            command.envs(proxy_variables());
        }
        command.env("DOCKER_CONFIG", dir).env("REGISTRY_AUTH_FILE", self.logins());
        command
    }

    /// Fails, with a better message than the proxy's refusal would cause, if the server of `source` is at an address that is not allowed.
    fn check_address(&self, source: &str) -> Result<(), Error> {
        let server = server_of(source);
        let port = if source.starts_with("http://") { 80 } else { 443 };
        match refused_address(&server, port, &self.warden.context.sandbox.private_addresses) {
            Some(address) => Err(Error::PrivateRegistry { server, address }),
            None => Ok(()),
        }
    }

    fn is_trusted(&self, source: &str) -> bool {
        self.warden.context.sandbox.trusted_registries.includes(source)
    }

    /// Like [`Images::ensure`].
    pub(in crate::isolation) fn ensure(&self, typed: &str) -> Result<String, Error> {
        let name = full_name(typed).ok_or_else(|| Error::ImageName(typed.into()))?;
        let context = self.warden.context;
        if self.is_trusted(&name) || self.images.find(typed, context)?.is_some() {
            return self.images.ensure(typed, context);
        } else if name.starts_with(BUILT) {
            return Err(Error::ImageOfOthers(name));
        }
        self.check_address(&name)?;
        let pulled = self.images.pull(name, &context.project, |arguments| self.command(arguments));
        pulled.map_err(|error| match error {
            Error::ImageLogin { image, .. } => Error::UntrustedRegistry { image },
            other => other,
        })
    }

    /// Pulls a Dockerfile's images from trusted registries as the host itself, and checks the addresses of its other sources. The
    /// images that the project may use are copied into `store`.
    pub(in crate::isolation) fn prepare_build(
        &self,
        dockerfile: &str,
        options: &[String],
        store: Option<&BuildStore<'_>>,
    ) -> Result<(), Error> {
        for source in sources_in(dockerfile, options) {
            if source.contains("://") {
                if !self.is_trusted(&source) {
                    self.check_address(&source)?;
                }
            } else if let Some(name) = full_name(&source) {
                // Docker would take the host's copy, whoever has fetched it.
                let is_in_reach = || store.is_none() && self.images.id_of(&source).is_some();
                let found = if self.is_trusted(&name) || name.starts_with(BUILT) || is_in_reach() {
                    Some(self.ensure(&source)?)
                } else {
                    self.images.find(&source, self.warden.context)?
                };
                match (found, store) {
                    (Some(name), Some(store)) => store.copy_in(&name).map_err(Error::ImageBuild)?,
                    (Some(_), None) => {}
                    (None, _) => self.check_address(&name)?,
                }
            }
        }
        Ok(())
    }
}
