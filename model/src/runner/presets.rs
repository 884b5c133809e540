//! The named lists of hosts that a project can allow its sandboxes.

/// A project stores only the name, so a release can correct the hosts.
pub(super) struct Preset {
    pub(super) name: &'static str,
    /// Whether a new project has it. It has none whose hosts take anybody's files.
    is_default: bool,
    /// Separated by spaces.
    pub(super) hosts: &'static str,
}

pub(super) const PRESETS: [Preset; 14] = [
    // Corepack fetches Yarn, and node-gyp the headers of Node.
    Preset {
        name: "@npm",
        is_default: true,
        hosts: "registry.npmjs.org registry.yarnpkg.com repo.yarnpkg.com nodejs.org",
    },
    // The last two have uv's installer and interpreters.
    Preset {
        name: "@pypi",
        is_default: true,
        hosts: "pypi.org files.pythonhosted.org bootstrap.pypa.io astral.sh releases.astral.sh",
    },
    Preset {
        name: "@cargo",
        is_default: true,
        hosts: "crates.io index.crates.io static.crates.io static.rust-lang.org sh.rustup.rs",
    },
    Preset {
        name: "@apt",
        is_default: true,
        hosts: "deb.debian.org security.debian.org archive.ubuntu.com *.archive.ubuntu.com security.ubuntu.com ports.ubuntu.com",
    },
    // Some large modules are redirected to a host of `@storage`.
    Preset { name: "@go", is_default: true, hosts: "proxy.golang.org sum.golang.org dl.google.com" },
    // Gradle's wrapper is redirected to `@github`.
    Preset {
        name: "@maven",
        is_default: true,
        hosts: "repo.maven.apache.org repo1.maven.org plugins.gradle.org plugins-artifacts.gradle.org services.gradle.org \
            downloads.gradle.org maven.google.com dl.google.com",
    },
    Preset {
        name: "@rubygems",
        is_default: true,
        hosts: "rubygems.org index.rubygems.org cache.ruby-lang.org",
    },
    Preset { name: "@nuget", is_default: true, hosts: "api.nuget.org globalcdn.nuget.org" },
    // The archives of most packages are on `@github`.
    Preset { name: "@composer", is_default: true, hosts: "repo.packagist.org packagist.org getcomposer.org" },
    Preset { name: "@hex", is_default: true, hosts: "repo.hex.pm builds.hex.pm" },
    // micromamba installs the language versions of `workspace.tools` from here.
    Preset { name: "@conda", is_default: true, hosts: "conda.anaconda.org" },
    // The last three deliver the layers.
    Preset {
        name: "@docker-hub",
        is_default: false,
        hosts: "registry-1.docker.io index.docker.io auth.docker.io production.cloudflare.docker.com \
            production.cloudfront.docker.com docker-images-prod.6aa30f8b08e16409b46e0173d6de2f56.r2.cloudflarestorage.com",
    },
    Preset {
        name: "@github",
        is_default: false,
        hosts: "github.com api.github.com codeload.github.com *.githubusercontent.com",
    },
    Preset {
        name: "@storage",
        is_default: false,
        hosts: "storage.googleapis.com *.storage.googleapis.com s3.amazonaws.com *.s3.amazonaws.com *.blob.core.windows.net \
            *.r2.cloudflarestorage.com",
    },
];

/// The presets of a new project.
pub(super) fn defaults() -> Vec<String> {
    PRESETS.iter().filter(|preset| preset.is_default).map(|preset| preset.name.into()).collect()
}
