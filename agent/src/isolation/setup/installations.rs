//! Keeps each language version and database server apart from any setup, as an *installation* (rule X7).
//!
//! An installation is an environment whose build gets no tree, and runs only our installer. Its key has all that it does get. So
//! it can serve everybody in the project, whichever task has first asked for it. Sandboxes can only read it, and take a copy.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stratavore_journal::names;
use stratavore_settings::project::{RegistryKind, Settings};
use stratavore_settings::remove::force_remove_dir;

use super::cache::About;
use super::delivery::Copier;
use super::variables::STORE;
use super::{Recipe, tools};
use crate::isolation::bubblewrap::Mount;
use crate::isolation::devcontainer::DevContainer;
use crate::isolation::sandbox::HOME;
use crate::isolation::start_log::StartLog;
use crate::isolation::warden::Warden;
use crate::isolation::{SandboxContext, say};

/// The variables that say where installers download from, and whom they trust. A name that ends with `_` is a prefix.
const INSTALLER_VARIABLES: &str = "MAMBA_ CONDA_ MISE_ RUSTUP_ UV_PYTHON_INSTALL_ UV_NATIVE_TLS PIP_INDEX_URL PIP_EXTRA_INDEX_URL \
    PIP_TRUSTED_HOST PIP_CERT NPM_CONFIG_REGISTRY SSL_CERT_ CURL_CA_BUNDLE REQUESTS_CA_BUNDLE NODE_EXTRA_CA_CERTS";

/// What the recipe of an installation has, beside its one tool or server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Installation {
    /// Such as "Python 3.13".
    pub(super) label: String,
    /// The content of `workspace.ca_file`.
    pub(super) certificates: String,
}

impl Installation {
    /// In a run's directory. It keeps the installation for that run.
    pub(super) fn pin_name(&self) -> String {
        names::with_content_hash("installation-", self.label.as_bytes()) + ".pin"
    }
}

fn is_for_installers(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_known = |known: &str| name == known || (known.ends_with('_') && name.starts_with(known));
    INSTALLER_VARIABLES.split_whitespace().any(is_known)
}

/// One recipe for each tool and server of `settings`, with only what an installer needs.
fn recipes(settings: &Settings, variables: &[String], certificates: &str) -> Vec<Recipe> {
    let mut common =
        Settings { timeout: settings.timeout, ca_file: settings.ca_file.clone(), ..Settings::default() };
    // A missing installer comes from PyPI or npm.
    let may_have_installer = settings
        .registries
        .iter()
        .filter(|registry| registry.scope.is_none() && registry.kind != RegistryKind::Cargo);
    common.registries.extend(may_have_installer.cloned());
    common.env.extend(settings.env.clone().into_iter().filter(|(name, _)| is_for_installers(name)));
    let is_login =
        |name: &String| common.registries.iter().any(|registry| registry.secret.as_ref() == Some(name));
    common.secrets =
        settings.secrets.iter().filter(|name| is_for_installers(name) || is_login(name)).cloned().collect();

    let of_tools = settings.tools.iter().map(|(tool, wanted)| {
        (format!("{tool} {wanted}"), Settings { tools: [(*tool, wanted.clone())].into(), ..common.clone() })
    });
    let of_servers = settings.servers.iter().map(|(engine, server)| {
        let version = String::from_iter(server.version.iter().map(|version| format!(" {version}")));
        (
            format!("{engine}{version}"),
            Settings { servers: [(*engine, server.clone())].into(), ..common.clone() },
        )
    });
    let recipe = |(label, settings)| Recipe {
        settings,
        inputs: names::with_content_hash(
            &format!("installation-{}-", tools::week()),
            certificates.as_bytes(),
        ),
        variables: variables.iter().filter(|name| is_for_installers(name)).cloned().collect(),
        installation: Some(Installation { label, certificates: certificates.into() }),
        ..Recipe::default()
    };
    of_tools.chain(of_servers).map(recipe).collect()
}

/// Where a sandbox has its installations, beginning with 0.
fn mount_point(number: usize) -> PathBuf {
    format!("/run/installation-{number}").into()
}

impl Warden<'_> {
    /// Finds or builds the installations of the tree's settings. The setup installs what is missing, or reports why it cannot.
    pub(super) fn provide_installations(&self, file: &DevContainer) -> Vec<Mount> {
        self.mount_installations(&|warden| warden.find_or_build(file, &mut StartLog::default()).ok())
    }

    /// Those that the host has already.
    pub(super) fn find_installations(&self, file: &DevContainer) -> Vec<Mount> {
        self.mount_installations(&|warden| {
            warden.search(&warden.key(file).ok()?).ok()?.accept(&mut StartLog::default())
        })
    }

    fn mount_installations(&self, get: &dyn Fn(&Warden<'_>) -> Option<About>) -> Vec<Mount> {
        let own = &self.context.recipe;
        let settings = own.repaired.as_deref().unwrap_or(&own.settings);
        let Ok(certificates) = settings.ca_file.as_ref().map(|name| self.worker.read_text(name)).transpose()
        else {
            return Vec::new();
        };
        let mut mounts = Vec::new();
        for recipe in recipes(settings, &own.variables, &certificates.unwrap_or_default()) {
            let mut context = SandboxContext { recipe, ..self.context.clone() };
            context.sandbox.docker = None;
            if let Some(about) = get(&self.at(&context)).filter(|about| about.refusal.is_none()) {
                let files = context.cache().dir_of(&about.id).join("files");
                mounts.push(Mount::read_only(files, mount_point(mounts.len())));
            }
        }
        mounts
    }
}

/// Copies the mounted installations to where the installer would have put them. Runs inside a sandbox.
pub(crate) fn adopt() {
    let store = Path::new(HOME).join(STORE);
    let mounted = (0..).map(mount_point).take_while(|dir| dir.is_dir());
    for entry in mounted.flat_map(|dir| dir.join("home").join(STORE).read_dir()).flatten().flatten() {
        let to = store.join(entry.file_name());
        if to.symlink_metadata().is_err()
            && let Err(error) = copy(&entry.path(), &store, &to)
        {
            say(&format!(
                "{} cannot be reused, so it is installed again: {error}",
                entry.file_name().display()
            ));
        }
    }
}

/// Half a copy must not pass for an installation.
fn copy(from: &Path, store: &Path, to: &Path) -> io::Result<()> {
    let unfinished = store.with_extension("new");
    force_remove_dir(&unfinished)?;
    fs::create_dir_all(store)?;
    fs::create_dir(&unfinished)?;
    let copied = Copier::default().merge(from, &unfinished, STORE).and_then(|()| fs::rename(&unfinished, to));
    force_remove_dir(&unfinished).ok();
    copied
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(more: &str, variables: &[&str]) -> Vec<String> {
        let file =
            format!("workspace:\n  tools: {{python: '3.13'}}\n  services: {{postgres: '16'}}\n  {more}");
        let variables = Vec::from_iter(variables.iter().map(ToString::to_string));
        let all = recipes(&Settings::parse(file.as_bytes()).unwrap(), &variables, "");
        all.iter().map(|recipe| format!("{:?} {:?}", recipe.settings, recipe.variables)).collect()
    }

    #[test]
    fn x7_an_installation_gets_only_what_says_where_to_download_from() {
        let plain = describe("", &[]);
        assert_eq!(plain.len(), 2);
        for (more, variables, is_same) in [
            ("setup: sh steal", &[][..], true),
            ("refresh: sh steal", &[], true),
            ("env: {REGION: eu, BASH_ENV: steal, PYTHONPATH: ., UV_FROZEN: 1}", &[], true),
            ("packages: [jq]", &[], true),
            ("secrets: [NPM_TOKEN]", &["NPM_TOKEN", "LD_PRELOAD"], true),
            ("registries: [{type: npm, scope: '@a', url: 'https://a.test/'}]", &[], true),
            ("registries: [{type: pypi, url: 'https://a.test/'}]", &[], false),
            ("env: {MAMBA_CHANNEL_ALIAS: 'https://a.test'}", &[], false),
            ("env: {npm_config_registry: 'https://a.test'}", &[], false),
            ("ca_file: a.crt", &[], false),
            ("", &["MISE_NODE_MIRROR_URL"], false),
        ] {
            assert_eq!(describe(more, variables) == plain, is_same, "{more} {variables:?}");
        }
    }
}
