//! Finds the servers from which a repository's dependencies come. Those that only an install script knows are asked for during the proof.

use url::Url;

use crate::Destinations;
use crate::tree::Dir;

/// Files, and how their lines that name a source begin. Other lines have home pages and sponsors.
const SOURCES: [(&str, &[&str]); 14] = [
    (".npmrc", &["registry", "@"]),
    (".yarnrc.yml", &["npmRegistryServer"]),
    ("package-lock.json", &["\"resolved\""]),
    ("yarn.lock", &["resolved", "resolution"]),
    ("pnpm-lock.yaml", &["resolution"]),
    ("requirements.txt", &["-i", "--index-url", "--extra-index-url", "-f", "--find-links", "-e", "git+"]),
    ("pyproject.toml", &["url =", "url=", "index-url", "extra-index-url"]),
    ("uv.lock", &["source"]),
    ("poetry.lock", &["url"]),
    (".cargo/config.toml", &["index", "registry"]),
    ("Cargo.lock", &["source = \"git+", "source = \"sparse+"]),
    ("Gemfile", &["source"]),
    (".mvn/settings.xml", &["<url>"]),
    ("gradle/wrapper/gradle-wrapper.properties", &["distributionUrl"]),
];

/// The usual servers, as the presets that also have those to which they redirect.
const PRESETS: [(&str, &str); 7] = [
    ("@npm", "registry.npmjs.org registry.yarnpkg.com"),
    ("@pypi", "pypi.org files.pythonhosted.org"),
    ("@cargo", "index.crates.io"),
    ("@rubygems", "rubygems.org"),
    ("@maven", "repo.maven.apache.org repo1.maven.org"),
    ("@github", "github.com codeload.github.com services.gradle.org"),
    ("@docker-hub", "docker.io"),
];

pub(crate) fn named_in(dir: Dir<'_>) -> Destinations {
    let mut found = Destinations::new();
    for (file, beginnings) in SOURCES {
        let text = dir.text(file);
        let lines =
            text.lines().map(str::trim).filter(|line| beginnings.iter().any(|word| line.starts_with(word)));
        for entry in lines.filter_map(|line| entry_for(line.split_once("://")?.1)) {
            found.entry(entry).or_insert_with(|| dir.join(file));
        }
    }
    found
}

pub(crate) fn of_image(image: &str) -> Option<String> {
    let registry = image.split_once('/').map(|(first, _)| first).filter(|first| first.contains(['.', ':']));
    entry_for(registry.unwrap_or("docker.io"))
}

/// `address` is what follows `://`. A login in it is dropped.
fn entry_for(address: &str) -> Option<String> {
    let authority = address.split(['/', ' ', '"', '\'', '<']).next()?;
    let url = Url::parse(&format!("https://{authority}")).ok()?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
    let name = url.host_str().filter(|name| name.contains('.') && name.chars().all(is_plain))?;
    let preset = PRESETS.iter().find(|(_, names)| names.split(' ').any(|known| known == name));
    Some(match (url.port().filter(|port| *port != 80), preset) {
        (Some(port), _) => format!("{name}:{port}"),
        (None, Some((preset, _))) => (*preset).into(),
        (None, None) => name.into(),
    })
}
