//! Gives a back end the port on which its front end expects it.

use super::PreviewServer;
use crate::pattern::is_in;
use crate::tree::Dir;

/// In the order in which they are believed.
const PLACES: [&str; 3] = [
    "vite.config.* next.config.* nuxt.config.* vue.config.* webpack*.js *proxy.conf* src/setupProxy.js package.json",
    ".env .env.development* .env.local* .env.example .env.sample .env.template",
    "src/*.js src/*.jsx src/*.ts src/*.tsx src/*.vue src/*.svelte app/*.ts app/*.tsx lib/*.ts index.html *.js",
];
const FILES_MAX: usize = 300;
const EXAMPLE_FILES: [&str; 3] = [".env.example", ".env.sample", ".env.template"];
/// The variables that bundlers pass to the browser.
const PUBLIC_VARIABLES: &str = "VITE_* NEXT_PUBLIC_* NUXT_PUBLIC_* PUBLIC_* REACT_APP_* VUE_APP_* GATSBY_*";

fn local_ports(text: &str) -> impl Iterator<Item = u16> {
    text.split("http://").skip(1).filter_map(|rest| {
        let rest = rest.strip_prefix("localhost:").or_else(|| rest.strip_prefix("127.0.0.1:"))?;
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok().filter(|port| *port >= 1024)
    })
}

/// `dir` is the front end's.
pub(super) fn connect(dir: Dir<'_>, front: &mut PreviewServer, back: &mut PreviewServer) {
    let expected = PLACES.into_iter().find_map(|patterns| {
        let files = dir
            .files()
            .filter(|path| is_in(path, patterns) && !is_in(path, "*.test.* *.spec.* *playwright* *cypress*"));
        let texts = Vec::from_iter(files.take(FILES_MAX).map(|path| dir.text(path)));
        let ports = Vec::from_iter(
            texts.iter().flat_map(|text| local_ports(text)).filter(|port| *port != front.port),
        );
        ports.iter().find(|port| **port == back.port).or_else(|| ports.first()).copied()
    });
    back.port = expected.unwrap_or(back.port);
    if dir.has(".env") || dir.has(".env.development") {
        return;
    }
    for text in EXAMPLE_FILES.map(|name| dir.text(name)) {
        let assignments = text.lines().filter_map(|line| line.trim().split_once('='));
        let addresses = assignments.filter(|(name, value)| {
            crate::shell::is_name(name)
                && is_in(name, PUBLIC_VARIABLES)
                && local_ports(value).any(|port| port == back.port)
        });
        for (name, value) in addresses {
            let value = value.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\'']);
            front.script.variables.insert(name.into(), value.into());
        }
    }
}
