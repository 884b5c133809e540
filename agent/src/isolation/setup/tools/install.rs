//! Installs a language version or a server with micromamba, py-rattler, mise, uv or rustup.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_adapter::failure::{Class, Symptom};
use stratavore_adapter::shell::quote;
use stratavore_settings::project::{Tool, Version};
use stratavore_settings::remove::force_remove_dir;

use super::find::search_path;
use crate::isolation::sandbox::Sandbox;
use crate::isolation::setup::command::{Output, SetupFailure, run_unannounced};
use crate::isolation::setup::download_error;
use crate::isolation::setup::variables::Places;
use crate::isolation::toolchains::MOUNT_DIR;
use crate::isolation::{find_program, is_executable, say};

/// The installers that are single files, which a container gets from its host.
pub(in crate::isolation) const INSTALLERS: [&str; 3] = ["micromamba", "mise", "uv"];
/// In an installation that was not interrupted.
const COMPLETE: &str = ".complete";
const WEEK_SECONDS: u64 = 7 * 24 * 60 * 60;
const CONDA_SCRIPT: &str = "conda_install.py";
/// The pauses before a failed download is tried again. Only then is another version taken instead.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(15)];

#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum InstallError {
    #[error("the host has no installer for it; install python3 or micromamba there")]
    NoInstaller,
    #[error("the installer has no matching version")]
    NoMatch,
    #[error("{installer} could not download it ({line})")]
    Download {
        installer: String,
        line: String,
        #[serde(default)]
        is_transient: bool,
    },
    #[error("{installer} could not install it ({line})")]
    Failed { installer: String, line: String },
    #[error("it cannot be stored ({0})")]
    Storage(String),
}

impl From<io::Error> for InstallError {
    fn from(error: io::Error) -> Self {
        Self::Storage(error.to_string())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Installer {
    Micromamba,
    /// The library py-rattler, which its makers publish on PyPI.
    Rattler,
    Uv,
    Rustup,
    Mise,
}

impl Installer {
    /// In the order in which they are tried. conda-forge is first, because it needs only one destination.
    const fn all_for(tool: Tool) -> &'static [Self] {
        match tool {
            Tool::Python => &[Self::Micromamba, Self::Rattler, Self::Uv, Self::Mise],
            Tool::Rust => &[Self::Rustup, Self::Micromamba, Self::Rattler],
            Tool::Node | Tool::Go | Tool::Java | Tool::Ruby => &[Self::Micromamba, Self::Rattler, Self::Mise],
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Micromamba => "micromamba",
            Self::Rattler => "py-rattler",
            Self::Uv => "uv",
            Self::Rustup => "rustup",
            Self::Mise => "mise",
        }
    }

    /// A command that gets the installer itself from its makers' package, and the package manager that this needs.
    const fn bootstrap(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Uv => Some(("pip3", r#"pip3 install -q --target "$temp" uv"#)),
            Self::Mise => Some((
                "npm",
                r#"package=@jdxcode/mise-linux-$(node -p process.arch)
                npm install --silent --no-audit --ignore-scripts --cache "$temp/npm" --prefix "$temp" "$package"
                PATH=$temp/node_modules/$package/bin:$PATH"#,
            )),
            // Its script gets it.
            Self::Rattler => Some(("python3", ":")),
            Self::Micromamba | Self::Rustup => None,
        }
    }

    /// Installs into `$dir`, and keeps its caches in `$temp`.
    fn command(self, tool: Tool, version: Option<&Version>) -> String {
        let or = |any: &str| version.map_or_else(|| any.to_owned(), ToString::to_string);
        match self {
            Self::Micromamba | Self::Rattler => {
                let package = match tool {
                    Tool::Node => "nodejs",
                    // Unlike `go`, it does not need conda's own C compiler.
                    Tool::Go => "go-nocgo",
                    Tool::Java => "openjdk",
                    Tool::Python | Tool::Ruby | Tool::Rust => tool.key(),
                };
                self.conda_command(&[format!("{package}={}", or("*"))])
            }
            Self::Uv => {
                format!("UV_PYTHON_INSTALL_DIR=$dir UV_PYTHON_INSTALL_BIN=0 uv python install {}", or("3"))
            }
            Self::Rustup => format!(
                "RUSTUP_HOME=$dir rustup toolchain install --no-self-update --profile minimal -c clippy,rustfmt {}",
                or("stable")
            ),
            Self::Mise => format!(
                "MISE_DATA_DIR=$dir MISE_USE_VERSIONS_HOST=0 MISE_YES=1 mise install {}@{}",
                tool.key(),
                or("latest")
            ),
        }
    }

    /// Likewise, for packages of conda-forge.
    fn conda_command(self, specs: &[String]) -> String {
        let specs = Vec::from_iter(specs.iter().map(|spec| quote(spec))).join(" ");
        if self == Self::Rattler {
            return format!(r#"python3 -I "$temp/{CONDA_SCRIPT}" "$temp" "$dir" {specs}"#);
        }
        let options = r#"-y --override-channels -c conda-forge -r "$temp/mamba" -p "$dir""#;
        // `--quiet` would hide its errors too.
        format!("MAMBA_REGISTER_ENVS=false micromamba create {options} {specs} >/dev/null")
    }

    fn error(self, failure: &SetupFailure) -> InstallError {
        let installer = self.name().into();
        if let Some((symptom, line)) = download_error::find(&failure.output)
            && symptom != Symptom::Status(404)
        {
            let is_transient = symptom.classify() == Class::Transient;
            return InstallError::Download { installer, line: format!("{line:.200}"), is_transient };
        }
        // If only a part of the channel is down, micromamba gives up on that part, and reports a missing package.
        if self == Self::Micromamba && failure.output.contains("libmamba Retrying in") {
            return InstallError::Download {
                installer,
                line: "the channel does not answer".into(),
                is_transient: true,
            };
        }
        // The lines after the error give its cause, such as the package that is missing.
        let lines = Vec::from_iter(failure.output.lines());
        let first = lines.iter().position(|line| line.to_lowercase().contains("error"));
        let lines = &lines[first.unwrap_or_else(|| lines.len().saturating_sub(1))..];
        let words = Vec::from_iter(lines.iter().flat_map(|line| line.split_whitespace()));
        let line = if words.is_empty() { failure.what.clone() } else { words.join(" ") };
        InstallError::Failed { installer, line: format!("{line:.400}") }
    }
}

/// Part of an installation's name. A series gets new releases, while other sessions may still use the earlier installation.
pub(in crate::isolation::setup) fn week() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / WEEK_SECONDS
}

fn has_program(name: &str) -> bool {
    search_path()
        .into_iter()
        .chain([Path::new(MOUNT_DIR).join("bin")])
        .any(|dir| is_executable(&dir.join(name)))
}

/// Whether `sandbox` will find the host's micromamba. Call it outside.
pub(crate) fn has_micromamba(sandbox: &Sandbox) -> bool {
    find_program(Installer::Micromamba.name()).is_some_and(|file| {
        sandbox.runtime.is_some() || sandbox.bubblewrap.shows_toolchains || sandbox.bubblewrap.shows(&file)
    })
}

/// The installers to try, each with the command that gets it. Those that the host has come first.
fn installers(all: &[Installer]) -> Vec<(Installer, &'static str)> {
    let present = Vec::from_iter(
        all.iter().filter(|installer| has_program(installer.name())).map(|installer| (*installer, ":")),
    );
    let obtainable = all.iter().filter_map(|installer| {
        let (manager, command) = installer.bootstrap()?;
        has_program(manager).then_some((*installer, command))
    });
    let (conda, others): (Vec<_>, Vec<_>) =
        obtainable.partition(|(installer, _)| *installer == Installer::Rattler);
    let conda = conda.into_iter().filter(|_| !has_program(Installer::Micromamba.name()));
    let other = others.into_iter().take(usize::from(present.is_empty()));
    present.iter().copied().chain(conda).chain(other).collect()
}

/// The versions that were installed for sessions. Outside sandboxes, the sessions of one account share it.
#[derive(Debug)]
pub(in crate::isolation::setup) struct Store {
    dir: PathBuf,
    temp: PathBuf,
    timeout: Duration,
    secrets: Vec<String>,
}

impl Store {
    pub(in crate::isolation::setup) fn new(places: &Places, timeout: Duration, secrets: &[String]) -> Self {
        Self { dir: places.store.clone(), temp: places.own.join("temp"), timeout, secrets: secrets.into() }
    }

    pub(super) fn installations(&self) -> impl Iterator<Item = PathBuf> {
        let dirs = self.dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        dirs.filter(|dir| dir.join(COMPLETE).exists())
    }

    pub(super) fn install(&self, tool: Tool, version: Option<&Version>) -> Result<(), InstallError> {
        let label = version.map_or_else(|| "latest".into(), ToString::to_string);
        let name = format!("{}-{label}", tool.key());
        let command = |installer: Installer| installer.command(tool, version);
        self.install_with(Installer::all_for(tool), &name, &format!("{tool} {label}"), &command).map(drop)
    }

    /// Installs packages of conda-forge, and returns their directory. `name` tells them from other sets of packages.
    pub(in crate::isolation::setup) fn install_packages(
        &self,
        name: &str,
        specs: &[String],
    ) -> Result<PathBuf, InstallError> {
        let command = |installer: Installer| installer.conda_command(specs);
        self.install_with(&[Installer::Micromamba, Installer::Rattler], name, &specs.join(" "), &command)
    }

    /// The error is that of the first installer.
    fn install_with(
        &self,
        all: &[Installer],
        name: &str,
        label: &str,
        command: &dyn Fn(Installer) -> String,
    ) -> Result<PathBuf, InstallError> {
        fs::create_dir_all(&self.dir)?;
        fs::create_dir_all(&self.temp)?;
        fs::write(self.temp.join(CONDA_SCRIPT), include_str!("conda_install.py"))?;

        let lock = File::open(&self.dir)?;
        lock.lock()?;
        let dir = self.dir.join(format!("{name}-{}", week()));
        if dir.join(COMPLETE).exists() {
            return Ok(dir);
        }
        let mut first_error = None;
        for (installer, bootstrap) in installers(all) {
            say(&format!("installing {label} with {}", installer.name()));
            let script = format!(
                "set -e; dir={}; temp={}; cd /\nexport XDG_CACHE_HOME=\"$temp\" PATH=\"$PATH:{MOUNT_DIR}/bin:$temp/bin\"\n{bootstrap}\n{}",
                quote(&dir.to_string_lossy()),
                quote(&self.temp.to_string_lossy()),
                command(installer)
            );
            match self.run(installer, &script, &dir) {
                Ok(()) => return Ok(fs::write(dir.join(COMPLETE), "").map(|()| dir)?),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        force_remove_dir(&dir).ok();
        Err(first_error.unwrap_or(InstallError::NoInstaller))
    }

    fn run(&self, installer: Installer, script: &str, dir: &Path) -> Result<(), InstallError> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            force_remove_dir(dir).ok();
            let result =
                run_unannounced(script, self.timeout, Output::Captured { secrets: &self.secrets }, None);
            match (result.map_err(|failure| installer.error(&failure)), delays.next()) {
                (Err(InstallError::Download { is_transient: true, .. }), Some(delay)) => {
                    say(&format!("the download failed; trying again in {} s", delay.as_secs()));
                    std::thread::sleep(delay);
                }
                (result, _) => return result,
            }
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        force_remove_dir(&self.temp).ok();
    }
}
