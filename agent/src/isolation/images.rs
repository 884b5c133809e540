//! Pulls the images of containers, and removes them when they are no longer used.
//!
//! Each image that was pulled or built for a session has a file in the data directory's `images/`, which holds the image's name and
//! was last written when the image was used. Other images of the host are never removed.
//!
//! That the host has an image does not give it to a project (rule X6). `image-projects/ID/` has a file for each project that has
//! fetched the image. Any other project has to fetch it too, unless it [is for everybody](is_for_everybody).

use std::cmp::Reverse;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use stratavore_journal::names;

use super::container::build_store;
use super::runtime::Runtime;
use super::{Error, SandboxContext};

/// How much of the end of the runtime's messages an error can quote.
const LAST_LINES: usize = 3;
/// Begins the name of an image that was made on this host.
const LOCAL: &str = "localhost/";
/// Begins the name of an image that was made from a session's files.
pub(super) const BUILT: &str = "localhost/stratavore/";

/// An image that the host has.
struct Found {
    id: String,
    tags: Vec<String>,
    digests: Vec<String>,
}

impl Found {
    /// A runtime also finds an image by a part of its id or name, and by its digest under any name.
    fn is_named(&self, name: &str) -> bool {
        let (tagged, digest) =
            name.split_once('@').map_or((name, None), |(tagged, digest)| (tagged, Some(digest)));
        let (repository, tag) =
            tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((tagged, "latest"));
        let (own, wanted) = match digest {
            Some(digest) => (&self.digests, format!("{repository}@{digest}")),
            None => (&self.tags, format!("{repository}:{tag}")),
        };
        own.iter().filter_map(|own| full_name(own)).any(|own| own == wanted)
    }
}

/// Every project can fetch from a trusted registry, and an administrator shares an image by giving it a local name.
fn is_for_everybody(name: &str, is_ours: bool, is_trusted: bool) -> bool {
    if name.starts_with(LOCAL) { !is_ours && !name.starts_with(BUILT) } else { is_trusted }
}

#[derive(Debug, Clone)]
pub(crate) struct Images {
    pub(crate) runtime: Runtime,
    pub(crate) data_dir: PathBuf,
}

impl Images {
    /// Marks the containers of this host agent.
    pub(super) fn label(&self) -> String {
        names::with_content_hash("stratavore.host=", self.data_dir.as_os_str().as_encoded_bytes())
    }

    fn marker(&self, name: &str) -> PathBuf {
        self.data_dir.join("images").join(names::with_content_hash("", name.as_bytes()))
    }

    /// Records that the image is ours, and is in use now.
    pub(super) fn mark(&self, name: &str) {
        fs::create_dir_all(self.data_dir.join("images"))
            .and_then(|()| fs::write(self.marker(name), name))
            .ok();
    }

    pub(super) fn id_of(&self, name: &str) -> Option<String> {
        let output = self.runtime.command(&["image", "inspect", "--format={{.Id}}", name]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
    }

    fn look_up(&self, name: &str) -> Option<Found> {
        const FORMAT: &str = "--format=[{{json .ID}},{{json .RepoTags}},{{json .RepoDigests}}]";
        let json = self.runtime.output(&["image", "inspect", FORMAT, name]).ok()?;
        let (id, tags, digests): (String, Option<Vec<String>>, Option<Vec<String>>) =
            serde_json::from_str(&json).ok()?;
        Some(Found { id, tags: tags.unwrap_or_default(), digests: digests.unwrap_or_default() })
    }

    fn projects_dir(&self, id: &str) -> PathBuf {
        self.data_dir.join("image-projects").join(id)
    }

    /// Returns the full name of the image. Unless [`Self::find`] has it, it is pulled with this host's logins and network.
    pub(super) fn ensure(&self, typed: &str, context: &SandboxContext) -> Result<String, Error> {
        let name = full_name(typed).ok_or_else(|| Error::ImageName(typed.into()))?;
        match self.find(typed, context)? {
            Some(name) => Ok(name),
            None => self.pull(name, &context.project, |arguments| self.runtime.command(arguments)),
        }
    }

    /// The name under which this host has the image, if the session's project may use it without fetching it.
    pub(super) fn find(&self, typed: &str, context: &SandboxContext) -> Result<Option<String>, Error> {
        let name = full_name(typed).ok_or_else(|| Error::ImageName(typed.into()))?;
        // People leave out the registry of an image that was built on this host.
        let local = (name != typed).then(|| format!("{LOCAL}{typed}"));
        for name in std::iter::once(name).chain(local) {
            let Some(found) = self.look_up(&name) else { continue };
            let (is_ours, is_trusted) =
                (self.marker(&name).exists(), context.sandbox.trusted_registries.includes(&name));
            if self.projects_dir(&found.id).join(&context.project).exists()
                || (found.is_named(&name) && is_for_everybody(&name, is_ours, is_trusted))
            {
                if is_ours {
                    self.mark(&name);
                }
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// `name` is a full one. `runtime` makes the command with these arguments.
    pub(super) fn pull(
        &self,
        name: String,
        project: &str,
        runtime: impl FnOnce(&[&str]) -> Command,
    ) -> Result<String, Error> {
        let earlier = self.id_of(&name);
        // For a local name, podman would answer with the host's copy.
        if name.starts_with(BUILT) || (name.starts_with(LOCAL) && earlier.is_some()) {
            return Err(Error::ImageOfOthers(name));
        }
        super::say(&format!("pulling {name}"));
        let is_ours = earlier.is_none() || self.marker(&name).exists();
        if earlier.is_none() {
            self.mark(&name);
        }
        let source = if self.runtime.is_docker { name.clone() } else { format!("docker://{name}") };
        if let Err(error) = run_with_progress(runtime(&["pull", &source])) {
            if earlier.is_some() {
                return Err(Error::ImageNotFetched { image: name, output: error.to_string() });
            }
            fs::remove_file(self.marker(&name)).ok();
            return Err(self.explain_failed_pull(name, error.to_string()));
        }
        let found = self.look_up(&name).ok_or_else(|| Error::ImageMissing(name.clone()))?;
        let dir = self.projects_dir(&found.id);
        fs::create_dir_all(&dir).and_then(|()| fs::write(dir.join(project), ""))?;
        if is_ours {
            self.mark(&name);
            // The registry had a newer version, so only its id is left to remove the earlier one by.
            if let Some(old) = earlier.and_then(|id| self.look_up(&id))
                && old.id != found.id
                && old.tags.is_empty()
            {
                self.mark(&old.id);
            }
        }
        Ok(name)
    }

    fn explain_failed_pull(&self, image: String, output: String) -> Error {
        let mentions = |words: &[&str]| words.iter().any(|word| output.to_lowercase().contains(word));
        if mentions(&["unauthorized", "authentication required", "denied", "no basic auth"]) {
            Error::ImageLogin { image, runtime: self.runtime.name() }
        } else if mentions(&["manifest unknown", "not found", "name unknown"]) {
            Error::ImageMissing(image)
        } else {
            Error::ImagePull { image, output }
        }
    }

    pub(super) fn remove_all(&self) {
        let markers = self.data_dir.join("images").read_dir().into_iter().flatten().flatten();
        let mut names = Vec::from_iter(markers.filter_map(|marker| fs::read_to_string(marker.path()).ok()));
        // An image goes only after those that were built on it.
        names.sort_by_key(|name| (!name.starts_with("localhost/"), name.ends_with(":base")));
        names.iter().for_each(|name| drop(self.runtime.output(&["rmi", name])));
        build_store::clean_up(self, |_| false, Duration::ZERO);
    }

    /// Removes what killed runners have left, and the images beyond the bounds. The runtime refuses those in use. This blocks.
    pub(crate) fn clean_up(&self, kept_max: usize, age_max: Duration) {
        let Ok(markers) = fs::read_dir(self.data_dir.join("images")) else { return };
        super::container::kept::Kept::clean_up(&self.data_dir);
        let filter = format!("--filter=label={}", self.label());
        self.runtime.command(&["container", "prune", "--force", &filter]).output().ok();
        let aged = markers.flatten().filter_map(|marker| {
            Some((marker.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default(), marker.path()))
        });
        for marker in choose_unused(aged.collect(), kept_max, age_max) {
            let Ok(name) = fs::read_to_string(&marker) else { continue };
            let id = self.id_of(&name);
            self.runtime.command(&["rmi", &name]).output().ok();
            if self.id_of(&name).is_none() {
                fs::remove_file(marker).ok();
                if let Some(id) = id.filter(|id| self.id_of(id).is_none()) {
                    fs::remove_dir_all(self.projects_dir(&id)).ok();
                }
            }
        }
        build_store::clean_up(self, |name| self.marker(name).exists(), GRACE);
    }
}

/// An image that was used this recently might be between its pull and the start of its container.
const GRACE: Duration = Duration::from_mins(10);

fn choose_unused<T>(mut aged: Vec<(Duration, T)>, kept_max: usize, age_max: Duration) -> Vec<T> {
    aged.sort_by_key(|(age, _)| Reverse(*age));
    let surplus = aged.len().saturating_sub(kept_max);
    let unused = aged
        .into_iter()
        .enumerate()
        .filter(|(at, (age, _))| *age > GRACE && (*at < surplus || *age > age_max));
    unused.map(|(_, (_, image))| image).collect()
}

/// Completes a name as Docker does. Refuses what podman would read as a file of the host, such as `oci-archive:/path`.
pub(super) fn full_name(typed: &str) -> Option<String> {
    let is_plain = typed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte));
    let is_transport = [
        "dir",
        "oci",
        "oci-archive",
        "docker-archive",
        "docker-daemon",
        "containers-storage",
        "sif",
        "tarball",
    ]
    .iter()
    .any(|transport| typed.strip_prefix(transport).is_some_and(|rest| rest.starts_with(':')));
    if !is_plain
        || is_transport
        || typed.contains("//")
        || !typed.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
    {
        return None;
    }
    Some(match typed.split_once('/') {
        Some((registry, _)) if registry.contains(['.', ':']) || registry == "localhost" => typed.into(),
        Some(_) => format!("docker.io/{typed}"),
        None => format!("docker.io/library/{typed}"),
    })
}

/// Shows the command's output on stderr, since stdout belongs to the session's program. The error is the end of that output.
pub(super) fn run_with_progress(mut command: Command) -> io::Result<()> {
    let program = Path::new(command.get_program()).display().to_string();
    let describe = |error: io::Error| io::Error::other(format!("{program}: {error}"));
    let (output, writer) = io::pipe().map_err(describe)?;
    let child =
        command.stdin(Stdio::null()).stdout(writer.try_clone().map_err(describe)?).stderr(writer).spawn();
    drop(command);
    let (mut child, mut last) = (child.map_err(describe)?, Vec::new());
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        writeln!(io::stderr(), "  {line}").ok();
        last.push(line);
        last.drain(..last.len().saturating_sub(LAST_LINES));
    }
    let last_error = last.iter().rposition(|line| line.starts_with("Error")).unwrap_or(0);
    child
        .wait()
        .map_err(describe)?
        .success()
        .then_some(())
        .ok_or_else(|| io::Error::other(last[last_error..].join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_its_registry_and_never_names_a_file() {
        let names = ["node:22", "team/tools", "localhost/a", "10.0.0.1:5000/a@sha256:ab"].map(full_name);
        assert_eq!(
            names.map(Option::unwrap),
            ["docker.io/library/node:22", "docker.io/team/tools", "localhost/a", "10.0.0.1:5000/a@sha256:ab"]
        );
        for typed in ["", "--privileged", "oci-archive:/etc/x", "dir:5000/x", "docker://a", "a b", "/a"] {
            assert_eq!(full_name(typed), None, "{typed}");
        }
    }

    #[test]
    fn x6_only_trusted_registries_and_an_administrators_local_names_serve_every_project() {
        for (name, is_ours, is_trusted, is_shared) in [
            ("localhost/tools:1", false, false, true),
            ("localhost/tools:1", true, true, false),
            ("localhost/stratavore/environment:1", false, true, false),
            ("localhost:5000/tools:1", false, false, false),
            ("corp.test/tools:1", false, false, false),
            ("corp.test/tools:1", true, true, true),
        ] {
            assert_eq!(is_for_everybody(name, is_ours, is_trusted), is_shared, "{name} {is_ours}");
        }
    }

    #[test]
    fn x6_an_image_is_not_shared_under_a_name_that_it_lacks() {
        let found = Found {
            id: "ab".into(),
            tags: vec!["node:22".into(), "corp.test:5000/a:latest".into()],
            digests: vec!["corp.test:5000/a@sha256:cd".into()],
        };
        for (name, is_named) in [
            ("docker.io/library/node:22", true),
            ("corp.test:5000/a", true),
            ("corp.test:5000/a:1@sha256:cd", true),
            ("docker.io/library/node", false),
            ("localhost/a@sha256:cd", false),
        ] {
            assert_eq!(found.is_named(name), is_named, "{name}");
        }
    }

    #[test]
    fn old_and_surplus_images_go_but_none_that_was_just_used() {
        let aged = |minutes: &[u64]| minutes.iter().map(|age| (Duration::from_mins(*age), *age)).collect();
        assert_eq!(choose_unused(aged(&[30, 5000, 20, 40]), 2, Duration::from_hours(24)), [5000, 40]);
        assert_eq!(choose_unused(aged(&[30, 5000]), 10, Duration::from_hours(24)), [5000]);
        assert_eq!(choose_unused(aged(&[1, 2, 30]), 0, Duration::ZERO), [30]);
    }
}
