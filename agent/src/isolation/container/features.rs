//! Lets the official command line fetch a devcontainer's features, put them in order, and write their Dockerfile.
//!
//! It reads a repository's features and unpacks strangers' archives, so it runs in a sandbox (rule X6). That has the host's network and
//! registry logins, like the pull of an image, and no runtime: a script notes the builds that it asks for.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::isolation::bubblewrap::Mount;
use crate::isolation::devcontainer::DevContainer;
use crate::isolation::environment::remove_given;
use crate::isolation::images::{Images, run_with_progress};
use crate::isolation::init::DEFAULT_PATH;
use crate::isolation::{SandboxContext, find_program, mounts, name_files};

pub(crate) const PROGRAM: &str = "devcontainer";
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
/// The command line passes the features on in an image of this name, which would be the same for all sessions.
const CONTENT_IMAGE: &str = "dev_container_feature_content_temp";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Build {
    pub(crate) tag: String,
    pub(crate) arguments: Vec<String>,
}

/// The builds that add the features to `base`. They make tags of `name`, and the last one makes the result.
pub(crate) fn plan_builds(
    context: &SandboxContext,
    images: &Images,
    file: &DevContainer,
    base: &str,
    name: &str,
) -> io::Result<Vec<Build>> {
    let dir = context.run.features();
    let runtime = images.runtime.name();
    let mut config = file.features.clone();
    config.insert("image".into(), base.into());
    let uid = context.sandbox.bubblewrap.uid_inside();
    let own = [
        (".devcontainer.json", serde_json::to_string(&config)?),
        ("image.json", images.runtime.output(&["image", "inspect", base])?),
        ("version", images.runtime.output(&["--version"])?),
        (runtime, RUNTIME_SCRIPT.into()),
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
    let mut command = command_line(context, &dir)?;
    command.args([
        "build",
        "--image-name",
        name,
        "--docker-path",
        &format!("{INSIDE}/{runtime}"),
        "--workspace-folder",
        INSIDE,
    ]);
    // Its last line is JSON, after a stack trace.
    let message_in = |text: String| {
        let outcome: serde_json::Value = serde_json::from_str(&text[text.rfind(r#"{"outcome""#)?..]).ok()?;
        outcome["message"].as_str().map(|message| io::Error::other(message.to_owned()))
    };
    run_with_progress(command).map_err(|error| message_in(error.to_string()).unwrap_or(error))?;
    let dir = dir.canonicalize()?;
    let noted = fs::read_to_string(path_outside(&dir, "builds")?)?;
    noted.split_terminator("\0\0").map(|words| to_build(words.split('\0'), &dir, name)).collect()
}

fn command_line(context: &SandboxContext, dir: &Path) -> io::Result<Command> {
    let settings = &context.sandbox.bubblewrap;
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
    let name_servers = name_files::mount_point("/etc/resolv.conf".into(), |path| settings.shows(path));
    let logins = std::env::var_os("DOCKER_CONFIG")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".docker")));
    let needed = [Some(mounts::package_root(&program).into()), node.clone(), certificates, name_servers]
        .into_iter()
        .flatten();
    let mut shown = Vec::from_iter(
        needed.filter(|path| !settings.shows(path)).map(|path| Mount::read_only(&path, &path)),
    );
    shown.extend(logins.map(|dir| Mount::read_only(dir.join("config.json"), "/tmp/.docker/config.json")));
    shown.extend([Mount::writable(dir, INSIDE), Mount::read_only(dir.join("passwd"), "/etc/passwd")]);
    shown.retain(|mount| mount.from.exists());

    let mut command = settings.command(&shown);
    let is_passed = |name: &str| {
        ["HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "NODE_EXTRA_CA_CERTS"]
            .contains(&name.to_uppercase().as_str())
    };
    command.envs(std::env::vars_os().filter(|(name, _)| is_passed(&name.to_string_lossy())));
    let path =
        node.map(|node| format!("{}:", node.with_file_name("").display())).unwrap_or_default() + DEFAULT_PATH;
    command.env("HOME", "/tmp").args([
        "--setenv",
        "TMPDIR",
        &format!("{INSIDE}/tmp"),
        "--setenv",
        "PATH",
        &path,
    ]);
    command
        .args(["--share-net", "--new-session", "--as-pid-1", "--proc", "/proc", "--chdir", INSIDE])
        .arg(program);
    Ok(command)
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
