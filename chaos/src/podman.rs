//! A podman with a private store, and a small image made of this machine's programs. It needs root.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use stratavore_needs as needs;

use crate::ran::run;

const IMAGE_SCRIPT: &str = include_str!("../image.sh");
const BASE_PROGRAMS: &str = "sh bash cat chmod cp curl cut dirname env getent git grep head id ln ls mkdir mv rm sed sleep stat stty tail touch tr wc";
/// The limits are those that root can set without `CAP_SYS_RESOURCE`. crun refuses machines with both versions of cgroups.
const SETTINGS: &str = r#"[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
"#;

#[derive(Debug)]
pub struct Podman {
    dir: PathBuf,
}

impl Podman {
    /// Keeps everything below `dir`.
    ///
    /// # Panics
    /// When `dir` cannot be written.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        needs::require_programs(&["podman", "runc"]);
        let podman = Self { dir: dir.into() };
        fs::create_dir_all(dir).expect("make podman's directory");
        podman.speak_http_with(&["127.0.0.2:5000"]);
        podman.configure("own", dir, "");
        podman
    }

    /// Lets podman reach these registries without TLS, in place of the usual one.
    ///
    /// # Panics
    /// When its settings cannot be written.
    pub fn speak_http_with(&self, registries: &[&str]) {
        let entries =
            registries.iter().map(|name| format!("[[registry]]\nlocation = \"{name}\"\ninsecure = true\n"));
        fs::write(self.dir.join("registries.conf"), String::from_iter(entries)).expect("write a file");
    }

    /// Lets podman ask this server for the images of Docker Hub, in place of all other settings for registries.
    ///
    /// # Panics
    /// When its settings cannot be written.
    pub fn redirect_docker_hub(&self, server: &str) {
        let entry =
            format!("[[registry]]\nprefix = \"docker.io\"\nlocation = \"{server}\"\ninsecure = true\n");
        fs::write(self.dir.join("registries.conf"), entry).expect("write a file");
    }

    fn configure(&self, name: &str, store: &Path, shared: &str) -> Vec<(OsString, OsString)> {
        let store = store.display();
        let storage = format!(
            "[storage]\ndriver = \"overlay\"\ngraphroot = \"{store}/graph\"\nrunroot = \"{store}/run\"\n\
             [storage.options]\nadditionalimagestores = [{shared}]\n[storage.options.overlay]\nskip_mount_home = \"true\"\n"
        );
        let files = [
            ("CONTAINERS_CONF", format!("{SETTINGS}tmp_dir = \"{store}/tmp\"\n")),
            ("CONTAINERS_STORAGE_CONF", storage),
        ];
        let write = |(variable, text): (&str, String)| {
            let path = self.dir.join(format!("{name}.{variable}"));
            if !path.exists() {
                fs::write(&path, text).expect("write podman's settings");
            }
            (variable.into(), path.into())
        };
        let registries = ("CONTAINERS_REGISTRIES_CONF".into(), self.dir.join("registries.conf").into());
        files.into_iter().map(write).chain([registries]).collect()
    }

    /// The variables with which another process uses this store.
    #[must_use]
    pub fn environment(&self) -> Vec<(OsString, OsString)> {
        self.configure("own", &self.dir, "")
    }

    /// The variables for hosts that each have a store of their own at `store`, and can read the images of this one.
    #[must_use]
    pub fn environment_of_hosts(&self, store: &Path) -> Vec<(OsString, OsString)> {
        self.configure("hosts", store, &format!("\"{}/graph\"", self.dir.display()))
    }

    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("podman");
        command
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", &self.dir);
        command.envs(self.environment()).stdin(Stdio::null());
        command
    }

    /// Makes an image with a shell, git, curl and the commonest tools, and returns its name.
    #[must_use]
    pub fn import_base(&self) -> String {
        self.import("base", BASE_PROGRAMS, "")
    }

    /// Makes an image of these programs, without the files that match the pattern `without`, and returns its name.
    #[must_use]
    pub fn import(&self, name: &str, programs: &str, without: &str) -> String {
        let (archive, image) = (self.dir.join(format!("{name}.tar")), format!("localhost/{name}:1"));
        let script = r#"sh -c "$1" image $2 >"$3"; [ -z "$4" ] || tar --delete --wildcards -f "$3" "$4""#;
        run(Command::new("sh")
            .args(["-ec", script, "sh", IMAGE_SCRIPT, programs])
            .arg(&archive)
            .arg(without))
        .ok();
        run(self.command(&["import", "--quiet"]).arg(&archive).arg(&image)).ok();
        image
    }
}
