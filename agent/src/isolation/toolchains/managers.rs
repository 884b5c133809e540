//! What is known of each version manager. Only the parts that are named here are shown, so a login file beside them stays outside.

use std::path::{Path, PathBuf};

use toml_edit::DocumentMut;

#[derive(Debug)]
pub(super) struct Manager {
    pub(super) name: &'static str,
    /// Its usual directory below a home, and the one that it has inside.
    pub(super) dir: &'static str,
    /// Names another directory on the host.
    pub(super) variable: &'static str,
    /// With this program on `PATH`, it is in use even if no entry of `PATH` lies in its directory.
    pub(super) program: Option<&'static str>,
    /// Entries of its directory, each with the number of levels in which a session can add its own.
    pub(super) parts: &'static [(&'static str, usize)],
    /// The directories within those parts that can have [`SETTINGS`]. `*` stands for any name.
    pub(super) installations: &'static [&'static str],
    pub(super) default_versions: Option<DefaultVersions>,
}

/// Where a manager keeps the person's choice of versions, if no part has that.
#[derive(Debug, Clone, Copy)]
pub(super) enum DefaultVersions {
    Rustup,
    Mise,
    ToolVersions,
}

/// The files in which tools keep settings and logins within their own installation.
pub(super) const SETTINGS: [&str; 10] = [
    "etc/npmrc",
    "etc/yarnrc",
    "lib/node_modules/npm/npmrc",
    "pip.conf",
    ".condarc",
    "etc/gemrc",
    "conf/settings.xml",
    "gradle.properties",
    "init.d/*",
    ".git/config",
];
/// Managers that are single files, which their installers put beside the person's other programs.
pub(super) const PROGRAMS: [&str; 6] = ["asdf", "fnm", "micromamba", "mise", "uv", "uvx"];

pub(super) static MANAGERS: [Manager; 11] = [
    Manager {
        name: "nvm",
        dir: ".nvm",
        variable: "NVM_DIR",
        program: None,
        parts: &[("nvm.sh", 0), ("nvm-exec", 0), ("alias", 2), ("versions", 3)],
        installations: &["versions/*/*"],
        default_versions: None,
    },
    Manager {
        name: "fnm",
        dir: ".local/share/fnm",
        variable: "FNM_DIR",
        program: Some("fnm"),
        parts: &[("fnm", 0), ("aliases", 1), ("node-versions", 2)],
        installations: &["node-versions/*/installation"],
        default_versions: None,
    },
    Manager {
        name: "volta",
        dir: ".volta",
        variable: "VOLTA_HOME",
        program: None,
        parts: &[("bin", 1), ("layout.v3", 0), ("layout.v4", 0), ("tools", 3)],
        installations: &["tools/image/node/*"],
        default_versions: None,
    },
    Manager {
        name: "pyenv",
        dir: ".pyenv",
        variable: "PYENV_ROOT",
        program: None,
        parts: &[
            ("bin", 0),
            ("libexec", 0),
            ("pyenv.d", 0),
            ("plugins", 1),
            ("shims", 1),
            ("version", 0),
            ("versions", 1),
        ],
        installations: &["versions/*", "versions/*/envs/*", "plugins/*"],
        default_versions: None,
    },
    Manager {
        name: "uv",
        dir: ".local/share/uv/python",
        variable: "UV_PYTHON_INSTALL_DIR",
        program: Some("uv"),
        parts: &[("", 2)],
        installations: &["*"],
        default_versions: None,
    },
    Manager {
        name: "cargo",
        dir: ".cargo",
        variable: "CARGO_HOME",
        program: None,
        parts: &[("bin", 1)],
        installations: &[],
        default_versions: None,
    },
    Manager {
        name: "rustup",
        dir: ".rustup",
        variable: "RUSTUP_HOME",
        program: Some("rustup"),
        parts: &[("toolchains", 1)],
        installations: &[],
        default_versions: Some(DefaultVersions::Rustup),
    },
    Manager {
        name: "mise",
        dir: ".local/share/mise",
        variable: "MISE_DATA_DIR",
        program: Some("mise"),
        parts: &[("installs", 3), ("plugins", 2), ("shims", 1)],
        installations: &["installs/*/*", "installs/maven/*/*", "plugins/*"],
        default_versions: Some(DefaultVersions::Mise),
    },
    Manager {
        name: "asdf",
        dir: ".asdf",
        variable: "ASDF_DATA_DIR",
        program: Some("asdf"),
        parts: &[
            ("bin", 0),
            ("lib", 0),
            ("defaults", 0),
            ("version.txt", 0),
            ("installs", 3),
            ("plugins", 2),
            ("shims", 1),
        ],
        installations: &["installs/*/*", "plugins/*"],
        default_versions: Some(DefaultVersions::ToolVersions),
    },
    Manager {
        name: "sdkman",
        dir: ".sdkman",
        variable: "SDKMAN_DIR",
        program: None,
        parts: &[("candidates", 2)],
        installations: &["candidates/*/*"],
        default_versions: None,
    },
    Manager {
        name: "rbenv",
        dir: ".rbenv",
        variable: "RBENV_ROOT",
        program: None,
        parts: &[
            ("bin", 0),
            ("libexec", 0),
            ("rbenv.d", 0),
            ("plugins", 1),
            ("shims", 1),
            ("version", 0),
            ("versions", 1),
        ],
        installations: &["versions/*", "plugins/*"],
        default_versions: None,
    },
];

impl DefaultVersions {
    /// A file for the session's home that has only that choice. `dir` is the manager's, and `home` the person's.
    pub(super) fn extract(self, dir: &Path, home: &Path) -> Option<(PathBuf, String)> {
        let read = |file: PathBuf| stratavore_settings::file::read(&file).ok().flatten();
        let mut kept = DocumentMut::new();
        match self {
            Self::Rustup => {
                let settings: DocumentMut = read(dir.join("settings.toml"))?.parse().ok()?;
                let keys = ["version", "default_toolchain", "default_host_triple", "profile"].into_iter();
                kept.extend(keys.filter_map(|key| Some((key, settings.get(key)?.as_str()?))));
                // Each installation of a toolchain would otherwise try to replace the host's rustup.
                kept["auto_self_update"] = "disable".into();
                Some((".rustup/settings.toml".into(), kept.to_string()))
            }
            Self::Mise => {
                let file = ".config/mise/config.toml";
                let Some(text) = read(home.join(file)) else { return Self::ToolVersions.extract(dir, home) };
                let settings: DocumentMut = text.parse().ok()?;
                // A tool's other options can hold URLs and variables.
                for (tool, choice) in settings.get("tools")?.as_table_like()?.iter() {
                    let choice = choice.get("version").unwrap_or(choice);
                    let listed = choice.as_array().into_iter().flatten().filter_map(toml_edit::Value::as_str);
                    kept["tools"][tool] =
                        toml_edit::value(toml_edit::Array::from_iter(listed.chain(choice.as_str())));
                }
                Some((file.into(), kept.to_string()))
            }
            Self::ToolVersions => Some((".tool-versions".into(), read(home.join(".tool-versions"))?)),
        }
    }
}
