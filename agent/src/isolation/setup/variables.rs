//! Decides which environment variables `.stratavore.yaml` gives to a setup and a session, at every isolation level.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stratavore_settings::project::{Settings, Tool};

use super::registries;
use crate::isolation::sandbox::{BIN, REAL_HOME};

/// Below the home directory.
pub(super) const STORE: &str = ".cache/stratavore/languages";
const OWN: &str = ".tools";

#[derive(Debug, Clone)]
pub(crate) struct Places {
    pub(super) tree: PathBuf,
    /// Has the links, the virtual environment and the configuration files of this tree.
    pub(super) own: PathBuf,
    /// Has the language versions that were downloaded.
    pub(super) store: PathBuf,
    /// Stays first on `PATH`, because it has the coding agent.
    first_on_path: Option<PathBuf>,
}

impl Places {
    /// All is in the home directory, and so part of the environment (rule X7).
    pub(crate) fn in_sandbox(tree: &Path) -> Self {
        let home = Path::new(REAL_HOME);
        Self {
            tree: tree.into(),
            own: home.join(OWN),
            store: home.join(STORE),
            first_on_path: Some(BIN.into()),
        }
    }

    pub(crate) fn on_host(tree: &Path) -> Self {
        let own = tree.with_file_name(OWN);
        let store = std::env::home_dir().unwrap_or_else(|| own.clone()).join(STORE);
        Self { tree: tree.into(), own, store, first_on_path: None }
    }
}

/// `inherited` returns the value that a variable has without the file. A launch's variables take precedence over the result.
pub(crate) fn of(
    settings: &Settings,
    places: &Places,
    inherited: &dyn Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let mut env = registries::variables(settings, places, inherited);
    let mut set = |name: &str, value: String| drop(env.insert(name.into(), value));
    let mut path = Vec::from_iter(places.first_on_path.iter().map(|dir| dir.display().to_string()));
    for (tool, wanted) in &settings.tools {
        let home = places.own.join(tool.key()).display().to_string();
        path.push(format!("{home}/bin"));
        match tool {
            Tool::Node => set("NPM_CONFIG_PREFIX", home),
            Tool::Java => set("JAVA_HOME", home),
            Tool::Python => {
                // Otherwise uv prefers its own interpreters, and insists on the patch release of `.python-version`.
                // It refuses this variable beside the two that make the same choice.
                let is_chosen = |name: &&str| settings.env.contains_key(*name) || inherited(name).is_some();
                if !["UV_MANAGED_PYTHON", "UV_NO_MANAGED_PYTHON"].iter().any(is_chosen) {
                    set("UV_PYTHON_PREFERENCE", "system".into());
                }
                wanted
                    .pin()
                    .into_iter()
                    .for_each(|version| set("UV_PYTHON", tool.series(version).to_string()));
            }
            Tool::Go | Tool::Ruby | Tool::Rust => {}
        }
    }
    if !settings.tools.is_empty() || !settings.servers.is_empty() {
        path.push(places.own.join("bin").display().to_string());
        path.extend(inherited("PATH"));
        set("PATH", path.join(":"));
    }
    for (name, value) in &settings.env {
        set(name, expand(value, &places.tree));
    }
    env
}

/// Completes a value of `workspace.env`.
pub(crate) fn expand(value: &str, tree: &Path) -> String {
    value.replace("${WORKSPACE}", &tree.to_string_lossy())
}
