//! Builds the image that a `devcontainer.json` describes. The steps of a build have no network but the session's egress proxy.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::bubblewrap;
use super::container::build_store::BuildStore;
use super::container::features;
use super::container::fetcher::Fetcher;
use super::devcontainer::{Build, DevContainer};
use super::environment::{proxy_variables, remove_given};
use super::images::{BUILT, Images};
use super::started::SOCKET;
use super::{Error, INIT, SandboxContext, find_program, own_executable, refused_builds, say, workspace_dir};
use crate::egress::rules::Rules;

pub(super) fn lacks_features(file: &DevContainer) -> bool {
    !file.features.is_empty() && find_program(features::PROGRAM).is_none()
}

/// Whether the image has to be built, and not only pulled.
pub(super) fn is_needed(file: &DevContainer) -> bool {
    file.build.is_some() || (!file.features.is_empty() && !lacks_features(file))
}

/// A process that only holds a network namespace for the build. It must belong to the user namespace in which podman works.
pub(super) fn network_holder(context: &SandboxContext, images: &Images) -> Command {
    let mut command = match images.runtime.is_rootless() {
        true => images.runtime.command(&["unshare", bubblewrap::PROGRAM]),
        false => bubblewrap::bare_command(),
    };
    remove_given(&mut command);
    command.args(["--dev-bind", "/", "/", "--unshare-net", "--chdir"]).arg(context.run.shown());
    command.arg(own_executable()).args([INIT, SOCKET]).process_group(0);
    command
}

/// Returns the image's name. `holder` is the pid of the [`network_holder`]; Docker cannot use one.
pub(super) fn build(
    context: &SandboxContext,
    fetcher: &Fetcher<'_>,
    file: &DevContainer,
    holder: Option<i32>,
    rules: &Rules,
) -> Result<String, Error> {
    let images = fetcher.images;
    let network: Vec<_> = match holder {
        Some(pid) => {
            let proxies = proxy_variables().map(|(name, value)| format!("--build-arg={name}={value}"));
            let name_files = ["hosts", "resolv.conf"]
                .map(|name| format!("--volume={}:/etc/{name}:ro", context.run.shown().join(name).display()));
            [format!("--network=ns:/proc/{pid}/ns/net"), "--http-proxy=false".into(), "--dns=none".into()]
                .into_iter()
                .chain(proxies)
                .chain(name_files)
                .chain(newer_options(images, rules))
                .collect()
        }
        None => {
            say(
                "with Docker, the steps of a build have no network; next: install podman on the host, or use --image",
            );
            vec!["--network=none".into()]
        }
    };
    // A name of its own, because the same Dockerfile gives another image with another session's files.
    let name = format!("{BUILT}{}", context.session);
    let store = (!images.runtime.is_docker).then(|| BuildStore::open(images, &context.project));
    let store = store.transpose().map_err(Error::ImageBuild)?;
    let store = store.as_ref();
    let base = match &file.build {
        Some(build) => build_dockerfile(context, fetcher, store, build, &network, format!("{name}:base"))?,
        None => fetcher.ensure(&file.image)?,
    };
    if file.features.is_empty() || lacks_features(file) {
        return Ok(base);
    }
    say("installing the features of devcontainer.json");
    let builds = features::plan_builds(context, fetcher, file, &base, &name).map_err(Error::Features)?;
    if let Some(store) = store.filter(|_| file.build.is_none()) {
        store.copy_in(&base).map_err(Error::Features)?;
    }
    let mut image = base;
    for features::Build { tag, arguments } in builds {
        fetcher.build(store, &tag, &[network.clone(), arguments].concat()).map_err(Error::Features)?;
        image = tag;
    }
    if let Some(store) = store {
        store.copy_out(&image).map_err(Error::Features)?;
    }
    Ok(image)
}

/// The options that came with podman 4.1 and 4.3.
fn newer_options(images: &Images, rules: &Rules) -> Vec<String> {
    let help =
        images.runtime.command(&["build", "--help"]).output().map(|help| help.stdout).unwrap_or_default();
    let has = |option: &str| String::from_utf8_lossy(&help).contains(option);
    let cache = refused_builds::cache_age_max(&images.data_dir, rules).map(|age| match has("--cache-ttl") {
        true => format!("--cache-ttl={}ms", age.as_millis().max(1)),
        false => "--no-cache".into(),
    });
    // podman would put a copy of the host's file over ours.
    has("--no-hosts").then(|| "--no-hosts".into()).into_iter().chain(cache).collect()
}

fn build_dockerfile(
    context: &SandboxContext,
    fetcher: &Fetcher<'_>,
    store: Option<&BuildStore<'_>>,
    build: &Build,
    network: &[String],
    name: String,
) -> Result<String, Error> {
    let tree = workspace_dir::path(&context.files.canonicalize()?).join(&context.project);
    let build_dir =
        tree.join(&build.context).canonicalize().ok().filter(|dir| dir.starts_with(&tree) && dir.is_dir());
    let build_dir = build_dir.ok_or_else(|| Error::BuildContext(build.context.clone()))?;
    let dockerfile = context.run.0.join("Dockerfile");
    let text =
        build.inline.as_ref().or_else(|| context.sandbox.pinned.container_files.get(&build.dockerfile));
    let text = text.map_or("", String::as_str);
    fs::write(&dockerfile, text)?;
    fetcher.prepare_build(text, &build.options, store)?;
    say(&format!("building the image of {}", build.dockerfile));
    let mut arguments = [&build.options[..], network].concat();
    arguments.extend([format!("--file={}", dockerfile.display()), build_dir.display().to_string()]);
    fetcher.build(store, &name, &arguments).map_err(Error::ImageBuild)?;
    if let Some(store) = store {
        store.copy_out(&name).map_err(Error::ImageBuild)?;
    }
    Ok(name)
}
