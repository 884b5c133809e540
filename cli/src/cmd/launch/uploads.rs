//! Uploads what a new session needs from this machine: the person's settings for the coding agent, and a directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use stratavore_adapter::{Kind, Project};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Record, names, remote};
use stratavore_proto::v1::{self, SessionOrigin};
use stratavore_settings::project::read_host_sections;
use uuid::Uuid;

use super::tuning;
use crate::app::App;
use crate::errors::Result;
use crate::session::store::{Operation, Store, has_settings, preview_settings, upload_settings};
use crate::session::tree;
use crate::view;

/// A project, a coding agent, the local directory, and the tree that is sent from it.
type UploadKey = (String, &'static str, Option<PathBuf>, Option<PathBuf>);

/// What has been uploaded, so that the tasks of one file, or the attempts at one task, send each tree once.
#[derive(Debug, Default)]
pub(crate) struct Uploads(BTreeMap<UploadKey, Uploaded>);

/// The fields of a request that name uploads.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uploaded {
    pub(crate) home: String,
    pub(crate) origin: Option<SessionOrigin>,
    pub(crate) inputs: String,
}

fn key_of(project: &str, kind: Kind, local: Option<&Project>) -> UploadKey {
    let dir = local.map(|local| local.dir.clone());
    (project.into(), kind.name(), dir, local.and_then(|local| local.uploaded.clone()))
}

impl Uploads {
    pub(crate) async fn provide(
        &mut self,
        app: &App,
        project: &str,
        kind: Kind,
        local: Option<&Project>,
    ) -> Result<Uploaded> {
        let key = key_of(project, kind, local);
        if let Some(known) = self.0.get(&key) {
            return Ok(known.clone());
        }
        let same_tree =
            self.0.iter().find(|(other, _)| (&other.0, &other.2, &other.3) == (&key.0, &key.2, &key.3));
        let origin = same_tree.and_then(|(_, other)| other.origin.clone());
        let (inputs, uploaded) =
            tokio::join!(inputs_of(key.3.clone()), Box::pin(upload(app, project, kind, local, origin)));
        let (home, origin) = uploaded?;
        let uploaded = Uploaded { home, origin, inputs: inputs.unwrap_or_default() };
        self.0.insert(key, uploaded.clone());
        Ok(uploaded)
    }

    /// For a dry run: lists what [`Self::provide`] would send.
    pub(super) async fn preview(
        &mut self,
        project: &str,
        kind: Kind,
        local: Option<&Project>,
    ) -> Result<Uploaded> {
        let key = key_of(project, kind, local);
        if let Some(known) = self.0.get(&key) {
            return Ok(known.clone());
        }
        preview_settings(kind, local)?;
        let inputs = inputs_of(key.3.clone()).await.unwrap_or_default();
        let previewed = Uploaded { inputs, ..Uploaded::default() };
        self.0.insert(key, previewed.clone());
        Ok(previewed)
    }
}

/// Reads the `.stratavore.yaml` of a directory that is uploaded. A launch with a reason in `god` is exempt from the quotas in that
/// file, so it can go ahead even if the file cannot be read.
pub(crate) fn project_file(
    dir: &Path,
    is_whole_repository: bool,
    god: &str,
) -> Result<Option<v1::ProjectFile>> {
    let local = Project { dir: tree::check_uploadable_directory(dir)?, uploaded: None };
    let is_at_root = is_whole_repository && !local.dir.join(stratavore_settings::project::NAME).exists();
    let dir = if is_at_root { local.root() } else { &local.dir };
    let file = tuning::read_project_file(dir).and_then(|file| {
        read_host_sections(dir).map_err(|cause| tuning::invalid_project_file(dir, cause))?;
        Ok(file)
    });
    match file {
        Err(_) if !god.is_empty() => Ok(None),
        file => {
            let is_missing = stratavore_settings::project::lacks_setup(dir);
            Ok(Some(v1::ProjectFile { is_missing, ..tuning::project_file_to_proto(file?) }))
        }
    }
}

/// The hash by which the scheduler finds hosts that have the tree's environment. A launch can do without it.
async fn inputs_of(tree: Option<PathBuf>) -> Option<String> {
    // The hash takes a look at every file.
    let may_have_setup = |tree: &PathBuf| {
        [stratavore_settings::project::NAME, ".devcontainer", ".devcontainer.json"]
            .iter()
            .any(|name| tree.join(name).exists())
    };
    let tree = tree.filter(may_have_setup)?;
    tokio::task::spawn_blocking(move || stratavore_checkpoint::inputs_hash(&tree).ok()).await.ok()?
}

/// Returns the name of the stored settings, which is empty if there are none, and the place of the uploaded directory.
async fn upload(
    app: &App,
    project: &str,
    kind: Kind,
    local: Option<&Project>,
    sent_already: Option<SessionOrigin>,
) -> Result<(String, Option<SessionOrigin>)> {
    let mut settings = match upload_settings(app, project, kind, local).await {
        Err(failure) if failure.reason() == "store_full" => {
            view::print_message("the store is full, so your settings are not sent; next: stratavore doctor");
            String::new()
        }
        result => result?,
    };
    let Some(local) = local.filter(|local| local.uploaded.is_some() && sent_already.is_none()) else {
        return Ok((settings, sent_already));
    };
    let origin = Box::pin(upload_initial_tree(app, project, local)).await?;
    // No session names the settings yet, so `cluster prune` may have freed them during a long upload.
    if !settings.is_empty() && !has_settings(app, project, &settings).await {
        settings = upload_settings(app, project, kind, Some(local)).await?;
    }
    Ok((settings, Some(origin)))
}

/// The project's directory, if this machine has it too. A colleague's does not count, since the local settings in it are theirs.
pub(crate) fn local_project(path: &str) -> Option<Project> {
    use std::os::unix::fs::MetadataExt;
    let is_own =
        |dir: &PathBuf| dir.metadata().is_ok_and(|found| found.uid() == rustix::process::getuid().as_raw());
    Some(Project { dir: Path::new(path).canonicalize().ok().filter(is_own)?, uploaded: None })
}

/// What `--from dir` uploads.
pub(crate) fn project_to_upload(dir: PathBuf, is_whole_repository: bool) -> Result<Project> {
    let project = Project { uploaded: Some(dir.clone()), dir };
    if is_whole_repository {
        return Ok(Project { uploaded: Some(tree::check_uploadable_directory(project.root())?), ..project });
    }
    if project.root() != project.dir && tree::check_uploadable_directory(project.root()).is_ok() {
        let note = "only this directory is sent, without git; --whole-repository sends the repository and works here";
        tuning::print_notes(&[note.into()]);
    }
    Ok(project)
}

/// Uploads the `--from` directory once. Returns its location in the store, from which all sessions of this launch copy their
/// files.
async fn upload_initial_tree(app: &App, project: &str, local: &Project) -> Result<SessionOrigin> {
    let from = local.uploaded.clone().unwrap_or_default();
    let start_in =
        local.dir.strip_prefix(&from).unwrap_or_else(|_| Path::new("")).to_string_lossy().into_owned();
    // The upload is stored like a session: it gets its own scope (a namespace in the store) with a journal. The journal holds
    // one checkpoint.
    let scope = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
    // A checkpoint records how many turns came before it.
    let completed_turns = 0;
    let mut checkpoint =
        tree::upload_first_checkpoint(app, Trees { scope: &scope, project }, from, completed_turns).await?;
    checkpoint.checkpoint.line.start_in = start_in;
    let mut journal = Vec::new();
    [Record::Begin(Box::default()), Record::Checkpoint(Box::new(checkpoint))]
        .iter()
        .for_each(|record| record.write(&mut journal));
    // A session has one journal for each of its starts, numbered by `epoch`. An upload has only this journal.
    let epoch = 0;
    remote::put(&Store::new(app, Operation::UploadFiles), &names::journal(&scope, epoch), &journal).await?;
    // The sessions copy the whole journal: `offset` is its end. `turn: Some(n)` would stop the copy after turn `n`.
    Ok(SessionOrigin { scope, epoch, offset: journal.len() as u64, turn: None })
}
