//! The repository in which `init` and `run` are typed, and its project.

use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_proto::v1;
use stratavore_settings::project;

use crate::app::App;
use crate::cluster_reads;
use crate::cmd::{launch, new};
use crate::errors::{Failure, Result};
use crate::session::failed_to;
use crate::session::tree::check_uploadable_directory;
use crate::view;

/// How far a chain of clones on this machine is followed. Clones can name each other.
const SOURCES_MAX: usize = 8;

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

    /// The project that its file names. Otherwise all worktrees and clones of a repository share one, and so its budget and secrets.
    pub(crate) async fn project(&self, app: &App) -> Result<String> {
        let name = launch::project_name_of(&self.root)?;
        if project::ProjectFile::read(&self.root).is_ok_and(|file| !file.name.is_empty()) {
            return Ok(name);
        }
        let stale = false;
        let projects = Box::pin(cluster_reads::fetch_projects(app, "", stale)).await?;
        let own = Addresses::of_dir(&self.root);
        let name = match &own.main_work_tree {
            Some(main)
                if main.join(".git").is_dir() && projects.iter().all(|project| project.name != name) =>
            {
                new::project_name_for_dir(main).unwrap_or(name)
            }
            _ => name,
        };
        let namesake = projects.iter().find(|project| project.name == name);
        let sources = std::iter::successors(own.read_source(), Addresses::read_source);
        let sources = Vec::from_iter(sources.take(SOURCES_MAX));
        if let Some(namesake) = namesake.map(Addresses::of_project)
            && (!own.is_other_than(&namesake) || sources.iter().any(|source| source.is_same_as(&namesake)))
        {
            return Ok(name);
        }
        let known = Vec::from_iter(projects.iter().map(|project| (project, Addresses::of_project(project))));
        let projects_of = |repository: &Addresses| {
            Vec::from_iter(
                known
                    .iter()
                    .filter(|(_, addresses)| repository.is_same_as(addresses))
                    .map(|(project, _)| *project),
            )
        };
        let mut fitting = [&own]
            .into_iter()
            .chain(&sources)
            .map(projects_of)
            .find(|found| !found.is_empty())
            .unwrap_or_default();
        if fitting.iter().any(|project| Path::new(&project.path) == self.root) {
            fitting.retain(|project| Path::new(&project.path) == self.root);
        }
        let choose =
            format!("name a project with --project, or with `project: {{name: NAME}}` in {}", project::NAME);
        match (&fitting[..], namesake) {
            ([], None) => Ok(name),
            ([only], _) => {
                // Two products can begin as clones of one template, and nothing tells them from two clones of one product.
                if own.main_work_tree != Addresses::of_project(only).main_work_tree {
                    view::print_message(&format!(
                        "this is a clone of the project {}, and gets its secrets and budget; use --project to choose another",
                        only.name
                    ));
                }
                Ok(only.name.clone())
            }
            ([], Some(_)) => Err(Failure::usage(format!("the project {name} belongs to another repository"))
                .cause(
                    "its remote matches none of this repository's remotes, and a task would get its secrets and spend its budget",
                )
                .advise(choose)),
            ([first, second, ..], _) => Err(Failure::usage("this repository has several projects")
                .cause(format!("both {} and {} match", first.name, second.name))
                .advise(choose)),
        }
    }

    /// The paths below `dir` that differ from HEAD, or are untracked and no cache.
    pub(crate) fn uncommitted_paths(&self, dir: &Path) -> Result<Vec<String>> {
        let status = self.list_with_git(&[
            "--no-optional-locks",
            "--literal-pathspecs",
            "status",
            "--porcelain",
            "-z",
            "--no-renames",
            "--untracked-files=normal",
            "--",
            &dir.to_string_lossy(),
        ])?;
        let is_cache = |line: &str| {
            line.strip_prefix("?? ").is_some_and(|path| stratavore_checkpoint::is_cache(Path::new(path)))
        };
        Ok(status
            .iter()
            .filter(|line| !is_cache(line))
            .filter_map(|line| line.get(3..))
            .map(String::from)
            .collect())
    }

    /// The records that a git command with `-z` prints.
    pub(crate) fn list_with_git(&self, arguments: &[&str]) -> Result<Vec<String>> {
        let action = "list the repository's files with git";
        let listed = Command::new("git").args(arguments).current_dir(&self.root).output();
        let listed = listed.map_err(|error| failed_to(action)(error).advise("install git"))?;
        if !listed.status.success() {
            return Err(failed_to(action)(String::from_utf8_lossy(&listed.stderr)).advise("git status"));
        }
        Ok(String::from_utf8_lossy(&listed.stdout).split_terminator('\0').map(String::from).collect())
    }
}

/// Where a repository is known to be.
#[derive(Debug, Default)]
struct Addresses {
    /// `None` if it is not on this machine.
    main_work_tree: Option<PathBuf>,
    /// Without their protocols.
    remotes: Vec<String>,
    /// The directory that it is a clone of.
    source: Option<PathBuf>,
}

impl Addresses {
    fn of_dir(dir: &Path) -> Self {
        let urls = stratavore_checkpoint::remote_urls(dir).unwrap_or_default();
        let source = urls
            .first()
            .map(|url| Path::new(url.trim_start_matches("file://")))
            .filter(|path| path.is_absolute());
        Self {
            main_work_tree: stratavore_checkpoint::main_work_tree(dir).unwrap_or_default(),
            remotes: urls.iter().map(|url| without_protocol(url)).collect(),
            source: source
                .and_then(|path| if path.ends_with(".git") { path.parent() } else { Some(path) })
                .map(Into::into),
        }
    }

    fn read_source(&self) -> Option<Self> {
        self.source.as_deref().map(Self::of_dir)
    }

    fn of_project(project: &v1::Project) -> Self {
        match &project.repository {
            Some(repository) => Self { remotes: vec![without_protocol(&repository.url)], ..Self::default() },
            None if Path::new(&project.path).is_absolute() => Self::of_dir(project.path.as_ref()),
            None => Self::default(),
        }
    }

    /// Only the first remote of `project` counts, since unrelated repositories can share a further one, such as a template.
    fn is_same_as(&self, project: &Self) -> bool {
        let dir = project.main_work_tree.as_ref().map(|dir| without_protocol(&dir.to_string_lossy()));
        (self.main_work_tree.is_some() && self.main_work_tree == project.main_work_tree)
            || project.remotes.first().into_iter().chain(&dir).any(|address| self.remotes.contains(address))
    }

    /// A server can have several names, as with an alias of ssh, so only the owner and the name of a remote are compared.
    fn is_other_than(&self, project: &Self) -> bool {
        let is_alike = |a: &str, b: &str| a.rsplit('/').take(2).eq(b.rsplit('/').take(2));
        !self.is_same_as(project)
            && !self.remotes.is_empty()
            && !project.remotes.is_empty()
            && !self.remotes.iter().any(|own| project.remotes.iter().any(|other| is_alike(own, other)))
    }
}

/// People clone with ssh what the cluster fetches with HTTPS.
pub(crate) fn without_protocol(url: &str) -> String {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let address = address.split_once('@').map_or(address, |(_, rest)| rest);
    let address = address.trim_end_matches('/').trim_end_matches(".git");
    address.trim_end_matches(['/', '.']).replace(':', "/").to_lowercase()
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
