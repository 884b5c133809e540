//! Provides the browsers of Playwright and Cypress. A failed download does not stop the setup of other checks.

use super::plan::Plan;
use crate::effects::{Effect, Kind};
use crate::pattern::{is_command, is_in, mentions};
use crate::tree::Tree;
use crate::{Language, Origin, Proposal, Purpose, Script, add_step};

/// Only libraries whose names are the same in all current releases of Debian and Ubuntu.
const LIBRARIES: [(&str, &str); 4] = [
    ("chromium", "libnss3 libgbm1 libxkbcommon0 libxcomposite1 libxdamage1"),
    ("electron", "libnss3 libgbm1 libxss1 libxtst6 xvfb"),
    ("firefox", "libdbus-glib-1-2 libx11-xcb1"),
    ("webkit", "libwoff1 libgstreamer1.0-0"),
];
const IGNORE_FAILURE: &str = " || true";
const PLAYWRIGHT_HOSTS: [&str; 3] = [
    "cdn.playwright.dev",
    "playwright.download.prss.microsoft.com",
    // Older releases download from here.
    "playwright.azureedge.net",
];

/// Whether a failed download of Playwright's browsers fails the setup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Download {
    /// `init` then leaves out the job at once. Without a browser, Playwright would take minutes to fail each test in turn.
    Required,
    Optional,
}

impl Download {
    /// Leaving out a job must cost no check but its browser tests.
    pub(super) fn of_job(plan: &Plan<'_>) -> Self {
        if plan.has(Kind::Test) || plan.has(Kind::Lint) { Self::Optional } else { Self::Required }
    }
}

pub(crate) fn add(
    proposal: &mut Proposal,
    tree: &Tree<'_>,
    effects: &[&Effect],
    origin: &Origin,
    download: Download,
) {
    for step in &mut proposal.setup {
        let manifest = tree.dir(&step.script.dir).data("package.json");
        let uses_cypress =
            ["dependencies", "devDependencies"].iter().any(|key| manifest[key]["cypress"].is_string());
        if uses_cypress
            && is_in(&step.script.run, "npm* pnpm* yarn* bun*")
            && !step.script.run.contains(" -g ")
        {
            step.script.variables.insert("CYPRESS_INSTALL_BINARY".into(), "0".into());
        }
    }
    let find = |patterns: &str| effects.iter().find(|effect| is_command(&effect.words, patterns));
    if !effects.iter().any(|effect| matches!(effect.kind, Kind::Test | Kind::BrowserTest)) {
        return;
    }
    if let Some(effect) = find("playwright install|test") {
        let config = tree.dir(&effect.dir).text("playwright.config.ts")
            + &tree.dir(&effect.dir).text("playwright.config.js");
        let config = String::from_iter(config.lines().filter(|line| !line.trim().starts_with("//")));
        let named_in = |text: &str| {
            Vec::from_iter(["chromium", "firefox", "webkit"].into_iter().filter(|name| mentions(text, name)))
        };
        let tests = effects.iter().filter(|effect| matches!(effect.kind, Kind::Test | Kind::BrowserTest));
        let of_tests = String::from_iter(tests.map(|effect| effect.words.join(" ") + " "));
        let names = [&effect.words.join(" "), &of_tests, &config, "chromium"]
            .into_iter()
            .map(named_in)
            .find(|names| !names.is_empty())
            .unwrap_or_default();
        let runner = match effect.language {
            Some(Language::Node) => "npx ",
            _ if find("uv sync").is_some()
                || find("pip* install").is_none()
                    && proposal.setup.iter().any(|step| mentions(&step.script.run, "uv")) =>
            {
                "uv run "
            }
            _ if find("poetry install").is_some() => "poetry run ",
            _ => "",
        };
        let suffix = if download == Download::Optional { IGNORE_FAILURE } else { "" };
        let script =
            Script::new(&effect.dir, format!("{runner}playwright install {}{suffix}", names.join(" ")));
        provide(proposal, script, &names, &PLAYWRIGHT_HOSTS, origin);
    }
    if let Some(effect) = find("cypress run") {
        let script = Script::new(&effect.dir, format!("npx cypress install{IGNORE_FAILURE}"));
        provide(proposal, script, &["electron"], &["download.cypress.io", "cdn.cypress.io"], origin);
    }
}

fn provide(proposal: &mut Proposal, download: Script, names: &[&str], hosts: &[&str], origin: &Origin) {
    add_step(&mut proposal.setup, download, origin);
    proposal.destinations.extend(hosts.iter().map(|host| ((*host).into(), origin.name.clone())));
    for (name, libraries) in LIBRARIES.iter().filter(|(name, _)| names.contains(name)) {
        proposal.browsers.insert((*name).into());
        proposal.packages.extend(libraries.split(' ').map(String::from));
    }
}

/// Forgets the browsers and their libraries once nothing downloads or uses them.
pub(crate) fn drop_if_unused(proposal: &mut Proposal) {
    let is_used = proposal.checks.iter().any(|check| check.purpose == Purpose::BrowserTest)
        || proposal.setup.iter().any(|step| mentions(&step.script.run, "playwright cypress"));
    for (name, libraries) in LIBRARIES {
        if !is_used && proposal.browsers.remove(name) {
            proposal.packages.retain(|package| !is_in(package, libraries));
        }
    }
}
