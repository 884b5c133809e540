//! The named lists of hosts that a project can allow its sandboxes.

/// A project stores only the name, so a release can correct the hosts.
pub(super) struct Preset {
    pub(super) name: &'static str,
    /// Whether it is a package registry. Only those can be detected, so no file of a repository opens a general store of files.
    is_registry: bool,
    /// Separated by spaces.
    pub(super) hosts: &'static str,
}

pub(super) const PRESETS: [Preset; 14] = [
    // Corepack fetches Yarn, and node-gyp the headers of Node.
    Preset {
        name: "@npm",
        is_registry: true,
        hosts: "registry.npmjs.org registry.yarnpkg.com repo.yarnpkg.com nodejs.org",
    },
    // The last two have uv's installer and interpreters.
    Preset {
        name: "@pypi",
        is_registry: true,
        hosts: "pypi.org files.pythonhosted.org bootstrap.pypa.io astral.sh releases.astral.sh",
    },
    Preset {
        name: "@cargo",
        is_registry: true,
        hosts: "crates.io index.crates.io static.crates.io static.rust-lang.org sh.rustup.rs",
    },
    Preset {
        name: "@apt",
        is_registry: true,
        hosts: "deb.debian.org security.debian.org archive.ubuntu.com *.archive.ubuntu.com security.ubuntu.com ports.ubuntu.com",
    },
    // Some large modules are redirected to a host of `@storage`.
    Preset { name: "@go", is_registry: true, hosts: "proxy.golang.org sum.golang.org dl.google.com" },
    // Gradle's wrapper is redirected to `@github`.
    Preset {
        name: "@maven",
        is_registry: true,
        hosts: "repo.maven.apache.org repo1.maven.org plugins.gradle.org plugins-artifacts.gradle.org services.gradle.org \
            downloads.gradle.org maven.google.com dl.google.com",
    },
    Preset {
        name: "@rubygems",
        is_registry: true,
        hosts: "rubygems.org index.rubygems.org cache.ruby-lang.org",
    },
    Preset { name: "@nuget", is_registry: true, hosts: "api.nuget.org globalcdn.nuget.org" },
    // The archives of most packages are on `@github`.
    Preset {
        name: "@composer",
        is_registry: true,
        hosts: "repo.packagist.org packagist.org getcomposer.org",
    },
    Preset { name: "@hex", is_registry: true, hosts: "repo.hex.pm builds.hex.pm" },
    // micromamba installs the language versions of `workspace.tools` from here.
    Preset { name: "@conda", is_registry: true, hosts: "conda.anaconda.org" },
    // The last three deliver the layers.
    Preset {
        name: "@docker-hub",
        is_registry: false,
        hosts: "registry-1.docker.io index.docker.io auth.docker.io production.cloudflare.docker.com \
            production.cloudfront.docker.com docker-images-prod.6aa30f8b08e16409b46e0173d6de2f56.r2.cloudflarestorage.com",
    },
    Preset {
        name: "@github",
        is_registry: false,
        hosts: "github.com api.github.com codeload.github.com *.githubusercontent.com",
    },
    Preset {
        name: "@storage",
        is_registry: false,
        hosts: "storage.googleapis.com *.storage.googleapis.com s3.amazonaws.com *.s3.amazonaws.com *.blob.core.windows.net \
            *.r2.cloudflarestorage.com",
    },
];

/// The name and the hosts of each package registry.
pub(super) fn registries() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    let all = PRESETS.into_iter().filter(|preset| preset.is_registry);
    all.map(|preset| (preset.name, preset.hosts.split(' ').collect()))
}
