//! Gives Gemini CLI a private home when it has a stored provider. It then ignores the host's login, and its conversation follows
//! the session to other hosts.

use std::fs;

use serde_json::json;

use crate::adapter::{Host, Launch};
use crate::providers::{model_variable, proxied_url};
use crate::{Result, Start, files};

/// The conversations, which are part of each checkpoint.
pub(super) const CHATS_FOLDER: &str = "gemini-chats";
const HOME_FOLDER: &str = "run/gemini";
const URL_VARIABLE: &str = "GOOGLE_GEMINI_BASE_URL";

pub(super) fn has_provider(host: &Host) -> bool {
    proxied_url(URL_VARIABLE, host.env).is_some()
}

pub(super) fn prepare(start: &Start, host: &Host, launch: &mut Launch, cwd: &str) -> Result<()> {
    let home = start.dir.join(HOME_FOLDER);
    // An earlier start may have registered the same folder name for another working directory.
    fs::remove_dir_all(&home).ok();
    let project = home.join(".gemini/tmp").join(folder_name(cwd));
    let chats = start.dir.join(CHATS_FOLDER);
    files::make_folder(&project)?;
    files::make_folder(&chats)?;
    std::os::unix::fs::symlink(chats, project.join("chats")).map_err(files::io_error("link", &project))?;

    let excluded: &[&str] = if start.lacks_web_tools { &["google_web_search"] } else { &[] };
    let settings = json!({
        "privacy": {"usageStatisticsEnabled": false},
        "general": {"sessionRetention": {"enabled": false}},
        "tools": {"exclude": excluded},
    });
    files::write_atomically(&home, ".gemini/settings.json", settings.to_string().as_bytes(), 0o600)?;
    launch.env.push(("GEMINI_CLI_HOME", home.display().to_string()));
    let defaults = [
        ("GEMINI_CLI_TRUST_WORKSPACE", Some("true".into())),
        ("GEMINI_CLI_NO_RELAUNCH", Some("true".into())),
        ("GEMINI_MODEL", (host.env)(&model_variable("gemini"))),
        // A repository's settings could otherwise select Vertex, at a URL from its `.env`.
        ("GOOGLE_VERTEX_BASE_URL", (host.env)(URL_VARIABLE)),
    ];
    launch
        .env
        .extend(defaults.into_iter().filter_map(|(name, value)| Some((name, (host.env)(name).or(value)?))));
    Ok(())
}

/// The name under which Gemini CLI keeps the conversations of a working directory.
fn folder_name(cwd: &str) -> String {
    let name = files::base_name(cwd).to_lowercase();
    let words =
        Vec::from_iter(name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()));
    if words.is_empty() { "project".into() } else { words.join("-") }
}
