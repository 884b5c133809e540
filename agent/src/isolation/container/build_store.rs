//! Gives the builds of each project a store of images of their own (rule X6 in docs/internals/protocol.md).
//!
//! A Dockerfile can compute the name of an image or inherit it from `ONBUILD`, and podman takes any image or cached step that it finds.
//! So a build finds only what its project has fetched or built, and what was copied in for it. The result is copied out.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_journal::names;
use stratavore_settings::remove::force_remove_dir;
use stratavore_settings::write::replace_private;

use crate::isolation::images::{BUILT, Images};
use crate::isolation::sandbox::create_dir_with_mode;

const BUILD_POLICY_FILE: &str = "build-policy.json";
const COPY_POLICY_FILE: &str = "copy-policy.json";

/// What podman says about the host's own store.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HostStore {
    graph_root: PathBuf,
    graph_driver_name: String,
    graph_options: Value,
}

impl HostStore {
    fn of(images: &Images) -> io::Result<Self> {
        Ok(serde_json::from_str(&images.runtime.output(&["info", "--format={{json .Store}}"])?)?)
    }

    /// The projects' stores lie within it, since its file system is known to suit podman.
    fn projects_dir(&self, images: &Images) -> PathBuf {
        let data_dir = images.data_dir.as_os_str().as_encoded_bytes();
        self.graph_root.join(names::with_content_hash("stratavore-", data_dir))
    }

    fn driver_options(&self) -> Vec<String> {
        if self.graph_driver_name != "overlay" {
            return Vec::new();
        }
        let program = self.graph_options["overlay.mount_program"]["Executable"].as_str();
        let program = program.map(|program| format!("overlay.mount_program={program}"));
        // Otherwise a mount would be left behind.
        std::iter::once("overlay.skip_mount_home=true".into()).chain(program).collect()
    }

    /// Makes podman, which is the last word of `command`, work in the store `dir`. Rootless podman ignores a file of settings for that.
    fn select(&self, dir: &Path, command: &mut Command) {
        // podman refuses this path if it has over 50 characters.
        command.current_dir(dir).arg("--runroot=run").arg("--root").arg(dir.join("graph"));
        command.args(["--storage-driver", &self.graph_driver_name]);
        command.args(self.driver_options().iter().map(|option| format!("--storage-opt={option}")));
    }

    /// Runs podman in the store `dir`, and returns its stdout.
    fn output_in(&self, dir: &Path, images: &Images, arguments: &[&str]) -> io::Result<String> {
        let mut command = images.runtime.command(&[]);
        self.select(dir, &mut command);
        let output = command.args(arguments).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into())
    }
}

pub(in crate::isolation) struct BuildStore<'a> {
    images: &'a Images,
    host: HostStore,
    dir: PathBuf,
    /// Builds share it, and the clean-up needs it alone.
    _lock: File,
}

/// It exists once the host has built an image.
fn lock_file(images: &Images) -> PathBuf {
    images.data_dir.join("image-builds.lock")
}

impl<'a> BuildStore<'a> {
    pub(in crate::isolation) fn open(images: &'a Images, project: &str) -> io::Result<Self> {
        let lock = File::create(lock_file(images))?;
        lock.lock_shared()?;
        let host = HostStore::of(images)?;
        let dir = host.projects_dir(images).join(project);
        create_dir_with_mode(&dir.join("tmp"), 0o700)?;
        replace_private(&dir.join(BUILD_POLICY_FILE), build_policy(&host_policy()?).to_string().as_bytes())?;
        replace_private(
            &dir.join(COPY_POLICY_FILE),
            br#"{"default": [{"type": "insecureAcceptAnything"}]}"#,
        )?;
        Ok(Self { images, host, dir, _lock: lock })
    }

    /// Appends `podman build` to `command`, which runs its arguments.
    pub(super) fn append_build(&self, command: &mut Command) {
        let runtime = &self.images.runtime;
        // That directory has the caches of `RUN --mount=type=cache`.
        command.arg("env").arg(format!("TMPDIR={}", self.dir.join("tmp").display()));
        command.arg(&runtime.program).args(runtime.global_options());
        self.host.select(&self.dir, command);
        command.arg("build").arg(self.policy_option(BUILD_POLICY_FILE));
    }

    pub(super) fn tag(&self, id: &str, name: &str) -> io::Result<()> {
        self.host.output_in(&self.dir, self.images, &["tag", id, name]).map(drop)
    }

    /// Names an image in here for a podman that works in the host's store.
    fn reference(&self, name: &str) -> String {
        let (driver, dir, options) =
            (&self.host.graph_driver_name, self.dir.display(), self.host.driver_options());
        let separator = if options.is_empty() { "" } else { ":" };
        format!("containers-storage:[{driver}@{dir}/graph+{dir}/run{separator}{}]{name}", options.join(","))
    }

    fn policy_option(&self, file: &str) -> String {
        format!("--signature-policy={}", self.dir.join(file).display())
    }

    /// A copy has another digest, so a build fetches an image that it names by one itself.
    pub(in crate::isolation) fn copy_in(&self, name: &str) -> io::Result<()> {
        if name.contains('@') {
            return Ok(());
        }
        let (policy, target) = (self.policy_option(COPY_POLICY_FILE), self.reference(name));
        self.images
            .runtime
            .output(&["push", "--quiet", "--remove-signatures", &policy, name, &target])
            .map(drop)
    }

    pub(in crate::isolation) fn copy_out(&self, name: &str) -> io::Result<()> {
        let (policy, source) = (self.policy_option(COPY_POLICY_FILE), self.reference(name));
        self.images.runtime.output(&["pull", "--quiet", &policy, &source]).map(drop)
    }
}

/// Removes the built images that are no longer `in_use`, and a store that has had none for `grace`. This blocks.
pub(in crate::isolation) fn clean_up(images: &Images, in_use: impl Fn(&str) -> bool, grace: Duration) {
    let Some(_lock) = File::open(lock_file(images)).ok().filter(|lock| lock.try_lock().is_ok()) else {
        return;
    };
    let Ok(host) = HostStore::of(images) else { return };
    let all = host.projects_dir(images);
    for dir in all.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
        let podman = |arguments: &[&str]| host.output_in(&dir, images, arguments);
        let listed = podman(&["images", "--format={{.Repository}}:{{.Tag}}"]).unwrap_or_default();
        let (kept, unused): (Vec<_>, Vec<_>) =
            listed.lines().filter(|name| name.starts_with(BUILT)).partition(|name| in_use(name));
        let opened_at = dir.join(BUILD_POLICY_FILE).metadata().and_then(|found| found.modified());
        let age = opened_at.ok().and_then(|at| at.elapsed().ok());
        if kept.is_empty() && age.is_none_or(|age| age >= grace) {
            force_remove_dir(&dir).ok();
            continue;
        }
        for name in unused {
            podman(&["rmi", name]).ok();
        }
    }
    fs::remove_dir(all).ok();
}

/// The rules by which podman accepts images on this host.
fn host_policy() -> io::Result<Value> {
    let own = std::env::home_dir().map(|home| home.join(".config/containers/policy.json"));
    let system = ["/etc/containers", "/usr/share/containers"].map(|dir| Path::new(dir).join("policy.json"));
    let file = own.into_iter().chain(system).find(|file| file.exists());
    let file = file.ok_or_else(|| io::Error::other("podman has no /etc/containers/policy.json"))?;
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

/// Keeps the host's rules for registries, and refuses the names that lead to another store or to a file of the host.
fn build_policy(host: &Value) -> Value {
    let mut registries = host["transports"]["docker"].as_object().cloned().unwrap_or_default();
    registries.entry("").or_insert_with(|| host["default"].clone());
    json!({"default": [{"type": "reject"}], "transports": {"docker": registries}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x6_a_build_keeps_the_hosts_rules_for_registries_and_has_no_other_source() {
        for (transports, registries) in [
            (json!(null), json!({"": "usual"})),
            (
                json!({"docker": {"corp.test": "signed"}, "dir": {"": "any"}}),
                json!({"": "usual", "corp.test": "signed"}),
            ),
            (json!({"docker": {"": "signed"}}), json!({"": "signed"})),
        ] {
            assert_eq!(
                build_policy(&json!({"default": "usual", "transports": transports})),
                json!({"default": [{"type": "reject"}], "transports": {"docker": registries}})
            );
        }
    }
}
