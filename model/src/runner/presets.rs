//! The named lists of hosts that a project can allow its sandboxes.

use crate::command::{VERSION_7, VERSION_8, VERSION_9};

/// A project stores only the name, so a release can correct the hosts.
pub(super) struct Preset {
    pub(super) name: &'static str,
    /// The first cluster version that knows the name.
    pub(super) since: u32,
    /// The cluster version from which a new project has it. `None` for hosts that take anybody's files.
    default_since: Option<u32>,
    /// Separated by spaces.
    pub(super) hosts: &'static str,
}

pub(super) const PRESETS: [Preset; 14] = [
    // Corepack fetches Yarn, and node-gyp the headers of Node.
    Preset {
        name: "@npm",
        since: VERSION_7,
        default_since: Some(VERSION_7),
        hosts: "registry.npmjs.org registry.yarnpkg.com repo.yarnpkg.com nodejs.org",
    },
    // The last two have uv's installer and interpreters.
    Preset {
        name: "@pypi",
        since: VERSION_7,
        default_since: Some(VERSION_7),
        hosts: "pypi.org files.pythonhosted.org bootstrap.pypa.io astral.sh releases.astral.sh",
    },
    Preset {
        name: "@cargo",
        since: VERSION_7,
        default_since: Some(VERSION_7),
        hosts: "crates.io index.crates.io static.crates.io static.rust-lang.org sh.rustup.rs",
    },
    Preset {
        name: "@apt",
        since: VERSION_7,
        default_since: Some(VERSION_7),
        hosts: "deb.debian.org security.debian.org archive.ubuntu.com *.archive.ubuntu.com security.ubuntu.com ports.ubuntu.com",
    },
    // Some large modules are redirected to a host of `@storage`.
    Preset {
        name: "@go",
        since: VERSION_7,
        default_since: Some(VERSION_8),
        hosts: "proxy.golang.org sum.golang.org dl.google.com",
    },
    // Gradle's wrapper is redirected to `@github`.
    Preset {
        name: "@maven",
        since: VERSION_7,
        default_since: Some(VERSION_8),
        hosts: "repo.maven.apache.org repo1.maven.org plugins.gradle.org plugins-artifacts.gradle.org services.gradle.org \
            downloads.gradle.org maven.google.com dl.google.com",
    },
    Preset {
        name: "@rubygems",
        since: VERSION_7,
        default_since: Some(VERSION_8),
        hosts: "rubygems.org index.rubygems.org cache.ruby-lang.org",
    },
    Preset {
        name: "@nuget",
        since: VERSION_8,
        default_since: Some(VERSION_8),
        hosts: "api.nuget.org globalcdn.nuget.org",
    },
    // The archives of most packages are on `@github`.
    Preset {
        name: "@composer",
        since: VERSION_8,
        default_since: Some(VERSION_8),
        hosts: "repo.packagist.org packagist.org getcomposer.org",
    },
    Preset {
        name: "@hex",
        since: VERSION_8,
        default_since: Some(VERSION_8),
        hosts: "repo.hex.pm builds.hex.pm",
    },
    // micromamba installs the language versions of `workspace.tools` from here.
    Preset { name: "@conda", since: VERSION_9, default_since: Some(VERSION_9), hosts: "conda.anaconda.org" },
    // The last three deliver the layers.
    Preset {
        name: "@docker-hub",
        since: VERSION_8,
        default_since: None,
        hosts: "registry-1.docker.io index.docker.io auth.docker.io production.cloudflare.docker.com \
            production.cloudfront.docker.com docker-images-prod.6aa30f8b08e16409b46e0173d6de2f56.r2.cloudflarestorage.com",
    },
    Preset {
        name: "@github",
        since: VERSION_7,
        default_since: None,
        hosts: "github.com api.github.com codeload.github.com *.githubusercontent.com",
    },
    Preset {
        name: "@storage",
        since: VERSION_8,
        default_since: None,
        hosts: "storage.googleapis.com *.storage.googleapis.com s3.amazonaws.com *.s3.amazonaws.com *.blob.core.windows.net \
            *.r2.cloudflarestorage.com",
    },
];

/// The presets of a project that is created at this cluster version.
pub(super) fn defaults(version: u32) -> Vec<String> {
    let is_default = |preset: &&Preset| preset.default_since.is_some_and(|since| since <= version);
    PRESETS.iter().filter(is_default).map(|preset| preset.name.into()).collect()
}
