//! The repository in which `init` and `run` are typed, and its project.

use std::path::{Path, PathBuf};

use stratavore_proto::v1;
use stratavore_settings::project;

use crate::app::App;
use crate::cluster_reads;
use crate::cmd::launch;
use crate::errors::{Failure, Result};
use crate::session::tree::check_uploadable_directory;

#[derive(Debug)]
pub(crate) struct Repository {
    pub(crate) root: PathBuf,
}

impl Repository {
    /// Any other directory is refused, since all of it would be uploaded.
    pub(crate) fn around(dir: &Path) -> Result<Self> {
        let refusal = || {
            Failure::usage(format!(
                "{} is not in a git repository",
                std::path::absolute(dir).unwrap_or_default().display()
            ))
            .cause("a task works on a copy of the repository in which you start it")
            .advise("go to your repository, or make one here with `git init`")
        };
        let dir = dir.canonicalize().map_err(|error| refusal().cause(error.to_string()))?;
        let root = dir.ancestors().find(|dir| dir.join(".git").exists()).ok_or_else(refusal)?;
        Ok(Self { root: check_uploadable_directory(root)? })
    }

    pub(crate) fn settings_file(&self) -> PathBuf {
        self.root.join(project::NAME)
    }

    /// The name that `launch --from` gives it, unless only a project of another name has its directory or one of its remotes.
    pub(crate) async fn project(&self, app: &App) -> Result<String> {
        let name = launch::project_name_of(&self.root)?;
        let is_named = project::ProjectFile::read(&self.root).is_ok_and(|file| !file.name.is_empty());
        let stale = false;
        let projects = Box::pin(cluster_reads::fetch_projects(app, "", stale)).await?;
        if is_named || projects.iter().any(|project| project.name == name) {
            return Ok(name);
        }
        let remotes = stratavore_checkpoint::remote_urls(&self.root).unwrap_or_default();
        let is_its_own = |project: &&v1::Project| match &project.repository {
            Some(repository) => {
                remotes.iter().any(|url| without_protocol(url) == without_protocol(&repository.url))
            }
            None => Path::new(&project.path) == self.root,
        };
        match Vec::from_iter(projects.iter().filter(is_its_own))[..] {
            [] => Ok(name),
            [only] => Ok(only.name.clone()),
            [first, second, ..] => Err(Failure::usage("this repository has several projects")
                .cause(format!("both {} and {} fit", first.name, second.name))
                .advise("choose one with --project")),
        }
    }
}

/// People clone with ssh what the cluster fetches with HTTPS.
fn without_protocol(url: &str) -> String {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let address = address.split_once('@').map_or(address, |(_, rest)| rest);
    address.trim_end_matches('/').trim_end_matches(".git").replace(':', "/").to_lowercase()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_remote_is_recognised_whatever_its_protocol() {
        for url in [
            "git@git.example:Team/web.git",
            "https://git.example/team/web/",
            "ssh://git@git.example/team/web",
        ] {
            assert_eq!(super::without_protocol(url), "git.example/team/web");
        }
    }
}
