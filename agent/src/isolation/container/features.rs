//! Lets the official command line fetch a devcontainer's features, put them in order, and write their Dockerfile.
//!
//! It reads a repository's features and unpacks strangers' archives, so it runs in a sandbox (rule X6). That has the network and the
//! logins of a [`Fetcher`], and no runtime: a script notes the builds that it asks for.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::fetcher::Fetcher;
use crate::isolation::bubblewrap::Mount;
use crate::isolation::devcontainer::DevContainer;
use crate::isolation::environment::{Variables, proxy_variables, remove_given};
use crate::isolation::init::DEFAULT_PATH;
use crate::isolation::sandbox::{OWN_PROGRAM, SHOWN};
use crate::isolation::started::SOCKET;
use crate::isolation::wire::{Exit, Run};
use crate::isolation::{INIT, SandboxContext, find_program, mounts, own_executable};

pub(crate) const PROGRAM: &str = "devcontainer";
const TIMEOUT: Duration = Duration::from_mins(30);
/// Where the command line has its directory.
const INSIDE: &str = "/features";
const RUNTIME_SCRIPT: &str = r#"#!/bin/sh
[ "$1 $2" != 'buildx build' ] || shift
case $1 in
  build) shift; printf '%s\0' "$@" '' >>/features/builds ;;
  inspect) cat /features/image.json ;;
  -v | --version) cat /features/version ;;
  *) exit 1 ;;
esac
"#;
/// Node.js 26 hangs up if a socket has unread bytes when a request gets it. In a proxy's tunnel the TLS hello is sent before that,
/// so the server's answer can be those bytes. This turns the check off until the handshake has ended.
const HANDSHAKE_SCRIPT: &str = r"const tls = require('node:tls');
const { connect } = tls;
tls.connect = (...args) => {
  const socket = connect(...args);
  const handle = socket._handle;
  if (args[0]?.socket && handle?.hasPendingRead) {
    handle.hasPendingRead = () => false;
    socket.once('secureConnect', () => delete handle.hasPendingRead);
  }
  return socket;
};
";
const HANDSHAKE_FILE: &str = "handshake.cjs";
/// The command line passes the features on in an image of this name, which would be the same for all sessions.
const CONTENT_IMAGE: &str = "dev_container_feature_content_temp";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Build {
    pub(crate) tag: String,
    pub(crate) arguments: Vec<String>,
}

/// The builds that add the features to `base`. They make tags of `name`, and the last one makes the result.
pub(in crate::isolation) fn plan_builds(
    context: &SandboxContext,
    fetcher: &Fetcher<'_>,
    file: &DevContainer,
    base: &str,
    name: &str,
) -> io::Result<Vec<Build>> {
    let (images, dir) = (fetcher.images, context.run.features());
    let runtime = images.runtime.name();
    let mut config = file.features.clone();
    config.insert("image".into(), base.into());
    let uid = context.sandbox.bubblewrap.uid_inside();
    let own = [
        (".devcontainer.json", serde_json::to_string(&config)?),
        ("image.json", images.runtime.output(&["image", "inspect", base])?),
        ("version", images.runtime.output(&["--version"])?),
        (runtime, RUNTIME_SCRIPT.into()),
        (HANDSHAKE_FILE, HANDSHAKE_SCRIPT.into()),
        ("passwd", format!("agent:x:{uid}:{uid}::/tmp:/bin/sh\n")),
        // With this, it does not ask its makers for their list of withdrawn features at every start.
        ("tmp/devcontainercli-agent/control-manifest.json", r#"{"disallowedFeatures": []}"#.into()),
    ];
    stratavore_settings::remove::force_remove_dir(&dir)?;
    for (name, text) in file.feature_files.iter().map(|(name, text)| (name.as_str(), text.clone())).chain(own)
    {
        let path = dir.join(name);
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(&path, text).and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)))?;
    }
    let script = format!("{INSIDE}/{runtime}");
    let arguments = ["build", "--image-name", name, "--docker-path", &script, "--workspace-folder", INSIDE];
    let (exit, output) = run_command_line(fetcher, &dir, &arguments)?;
    if exit != Exit::Code(0) {
        // Its last line is JSON.
        let output = String::from_utf8_lossy(&output);
        let outcome =
            serde_json::from_str::<serde_json::Value>(output.lines().next_back().unwrap_or_default());
        let outcome = outcome.unwrap_or_default();
        return Err(io::Error::other(outcome["message"].as_str().unwrap_or("its command line has failed")));
    }
    let dir = dir.canonicalize()?;
    let noted = fs::read_to_string(path_outside(&dir, "builds")?)?;
    noted.split_terminator("\0\0").map(|words| to_build(words.split('\0'), &dir, name)).collect()
}

/// Returns its stdout too.
fn run_command_line(fetcher: &Fetcher<'_>, dir: &Path, arguments: &[&str]) -> io::Result<(Exit, Vec<u8>)> {
    let warden = &fetcher.warden;
    let settings = &warden.context.sandbox.bubblewrap;
    // What a version manager has on `PATH` can be a script that needs all of its files.
    let mut ask = Command::new("node");
    remove_given(&mut ask);
    let answer = ask
        .args(["-p", "process.execPath"])
        .current_dir("/")
        .output()
        .ok()
        .filter(|answer| answer.status.success());
    let node = answer.map(|answer| PathBuf::from(String::from_utf8_lossy(&answer.stdout).trim()));
    let beside_node = node.as_ref().map(|node| node.with_file_name(PROGRAM)).filter(|file| file.exists());
    let program =
        beside_node.or_else(|| find_program(PROGRAM)).ok_or(io::ErrorKind::NotFound)?.canonicalize()?;

    let certificates = std::env::var_os("NODE_EXTRA_CA_CERTS").map(PathBuf::from);
    let needed = [Some(mounts::package_root(&program).into()), node.clone(), certificates.clone()];
    let mut shown = Vec::from_iter(
        needed
            .into_iter()
            .flatten()
            .filter(|path| !settings.shows(path))
            .map(|path| Mount::read_only(&path, &path)),
    );
    shown.retain(|mount| mount.from.exists());
    shown.extend([
        Mount::read_only(fetcher.logins(), "/tmp/.docker/config.json"),
        Mount::writable(dir, INSIDE),
        Mount::read_only(dir.join("passwd"), "/etc/passwd"),
        Mount::read_only(warden.context.run.shown(), SHOWN),
        Mount::read_only(own_executable(), OWN_PROGRAM),
    ]);
    let mut sandbox = settings.command(&shown)?;
    sandbox.args(["--new-session", "--as-pid-1", "--proc", "/proc", OWN_PROGRAM, INIT]);
    sandbox.arg(format!("{SHOWN}/{SOCKET}"));

    let path =
        node.map(|node| format!("{}:", node.with_file_name("").display())).unwrap_or_default() + DEFAULT_PATH;
    let mut env = Variables::from_iter(proxy_variables());
    env.extend([
        ("HOME".into(), "/tmp".into()),
        ("TMPDIR".into(), format!("{INSIDE}/tmp")),
        ("PATH".into(), path),
        ("NODE_OPTIONS".into(), format!("--require={INSIDE}/{HANDSHAKE_FILE}")),
    ]);
    env.extend(certificates.map(|file| ("NODE_EXTRA_CA_CERTS".into(), file.display().to_string())));
    let command =
        [program.display().to_string()].into_iter().chain(arguments.iter().map(|word| (*word).into()));
    let job = Run { command: command.collect(), env, dirs: vec![INSIDE.into()], is_root: false };
    let started = warden.start(sandbox, None).map_err(io::Error::other)?;
    let outcome = warden.run_alone(&started, job, TIMEOUT);
    started.finish();
    outcome
}

/// Accepts nothing that a repository's own Dockerfile could not have.
fn to_build<'a>(mut words: impl Iterator<Item = &'a str>, dir: &Path, name: &str) -> io::Result<Build> {
    let content = format!("{name}:feature-files");
    let mut build = Build { tag: format!("{name}:features"), arguments: Vec::new() };
    while let Some(word) = words.next() {
        match word.starts_with('-').then(|| (word, words.next().unwrap_or_default())) {
            None => build.arguments.push(path_outside(dir, word)?),
            Some(("-t", CONTENT_IMAGE)) => build.tag.clone_from(&content),
            Some(("-t", _)) => {}
            Some(("-f", file)) => {
                let file = path_outside(dir, file)?;
                fs::write(&file, fs::read_to_string(&file)?.replace(CONTENT_IMAGE, &content))?;
                build.arguments.push(format!("--file={file}"));
            }
            Some(("--target", stage)) => build.arguments.push(format!("--target={stage}")),
            // Without a value it would get the host's.
            Some(("--build-arg", pair)) if pair.contains('=') => {
                build.arguments.push(format!("--build-arg={}", pair.replace(CONTENT_IMAGE, &content)))
            }
            Some(_) => {
                return Err(io::Error::other(format!(
                    "{PROGRAM} asks for a build with {word:.60}, which is not allowed; version 0.91 does not"
                )));
            }
        }
    }
    Ok(build)
}

/// `dir` is canonical.
fn path_outside(dir: &Path, inside: &str) -> io::Result<String> {
    let real = Path::new(INSIDE)
        .join(inside)
        .strip_prefix(INSIDE)
        .ok()
        .and_then(|rest| dir.join(rest).canonicalize().ok());
    let real = real.filter(|real| real.starts_with(dir) && (real.is_file() || real.is_dir()));
    real.map(|real| real.display().to_string())
        .ok_or_else(|| io::Error::other(format!("{PROGRAM} has not made {inside:.200}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x6_a_build_of_features_gets_no_file_variable_or_tag_of_the_host() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("/etc", dir.join("link")).unwrap();
        let build = |line: &str| to_build(line.split(' '), &dir, "own");
        assert_eq!(
            build("-t debian /features").unwrap(),
            Build { tag: "own:features".into(), arguments: vec![dir.display().to_string()] }
        );
        for line in [
            "/etc",
            "..",
            "link",
            "-f link/passwd .",
            "-v /:/host .",
            "--network=host .",
            "--build-arg HOME .",
        ] {
            assert!(build(line).is_err(), "{line}");
        }
    }
}
