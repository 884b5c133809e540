//! A flat set of whole files, in a directory or under `backups/` in the archive. It needs no cluster, so it also works when
//! every node is gone.

use std::fmt;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use object_store::path::Path as ObjectPath;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{ArchiveConfig, run_blocking};
use crate::{Error, Result};

const PREFIX: &str = "backups";
/// The most bytes in one request, so that each ends within the client's time limit. S3 wants parts of at least 5 MiB.
const PART_BYTES: u64 = 8 << 20;

/// Where backups are kept.
#[derive(Debug, Clone)]
pub struct Shelf(Place);

#[derive(Debug, Clone)]
enum Place {
    /// `root` must exist, since a missing one might be a disk that is not mounted. `dir` is `root` or lies in it.
    Directory { root: PathBuf, dir: PathBuf },
    /// With the prefix of the objects.
    Bucket(ArchiveConfig, String),
}

impl fmt::Display for Shelf {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Directory { dir, .. } => write!(formatter, "{}", dir.display()),
            Place::Bucket(config, prefix) => {
                write!(formatter, "{}/{prefix}", config.url.trim_end_matches('/'))
            }
        }
    }
}

impl Shelf {
    /// What is appended to a file's name in a directory until the file is complete.
    pub const UNFINISHED: &'static str = ".part";

    #[must_use]
    pub fn in_directory(dir: PathBuf) -> Self {
        Self(Place::Directory { root: dir.clone(), dir })
    }

    #[must_use]
    pub fn in_archive(config: ArchiveConfig) -> Self {
        Self(match config.local_directory() {
            Some(root) => Place::Directory { dir: root.join(PREFIX), root },
            None => Place::Bucket(config, PREFIX.into()),
        })
    }

    /// A shelf within this one, which lists none of its files.
    #[must_use]
    pub fn folder(&self, name: &str) -> Self {
        Self(match self.0.clone() {
            Place::Directory { root, dir } => Place::Directory { root, dir: dir.join(name) },
            Place::Bucket(config, prefix) => Place::Bucket(config, format!("{prefix}/{name}")),
        })
    }

    /// The name and size of each file.
    pub async fn list(&self) -> Result<Vec<(String, u64)>> {
        match self.0.clone() {
            Place::Directory { root, dir } => in_directory(root, move || list_directory(&dir)).await,
            Place::Bucket(config, prefix) => {
                let listing = client(&config).await?.list_with_delimiter(Some(&prefix.into())).await;
                let objects = listing.map_err(|error| config.archive_error(&error))?.objects.into_iter();
                Ok(objects
                    .filter_map(|meta| Some((meta.location.filename()?.to_owned(), meta.size)))
                    .collect())
            }
        }
    }

    /// Stores a copy of `source`. The name appears, or gets its new content, only when the copy is complete and durable.
    pub async fn put(&self, name: &str, source: &Path) -> Result<()> {
        match self.0.clone() {
            Place::Directory { root, dir } => {
                let (name, source) = (name.to_owned(), source.to_owned());
                in_directory(root.clone(), move || copy_into(&root, &dir, &name, &source)).await
            }
            Place::Bucket(config, prefix) => {
                let (client, path) = (client(&config).await?, object_path(&prefix, name));
                let failed = |error: object_store::Error| config.archive_error(&error);
                let file = tokio::fs::File::open(source).await?;
                if file.metadata().await?.len() <= PART_BYTES {
                    let bytes = tokio::fs::read(source).await?;
                    return client.put(&path, bytes.into()).await.map(drop).map_err(failed);
                }
                let mut upload = client.put_multipart(&path).await.map_err(failed)?;
                let outcome = upload_parts(&config, file, upload.as_mut()).await;
                if outcome.is_err() {
                    upload.abort().await.ok();
                }
                outcome
            }
        }
    }

    /// Copies a file to `target`.
    pub async fn get(&self, name: &str, target: &Path) -> Result<()> {
        match self.0.clone() {
            Place::Directory { root, dir } => {
                let (source, target) = (dir.join(name), target.to_owned());
                in_directory(root, move || {
                    io::copy(&mut File::open(source)?, &mut File::create(target)?).map(drop)
                })
                .await
            }
            Place::Bucket(config, prefix) => {
                let (client, path) = (client(&config).await?, object_path(&prefix, name));
                let failed = |error: object_store::Error| config.archive_error(&error);
                let size = client.head(&path).await.map_err(failed)?.size;
                let mut file = tokio::fs::File::create(target).await?;
                for start in (0..size).step_by(PART_BYTES as usize) {
                    let range = start..size.min(start + PART_BYTES);
                    match client.get_range(&path, range).await {
                        Ok(part) => file.write_all(&part).await?,
                        // Some servers, such as rclone's, answer a range with status 200, which the client refuses.
                        Err(_) if start == 0 => {
                            let mut whole = client.get(&path).await.map_err(failed)?.into_stream();
                            while let Some(part) = whole.try_next().await.map_err(failed)? {
                                file.write_all(&part).await?;
                            }
                            break;
                        }
                        Err(error) => return Err(failed(error)),
                    }
                }
                Ok(file.flush().await?)
            }
        }
    }

    /// Deletes a file, if it exists.
    pub async fn remove(&self, name: &str) -> Result<()> {
        match self.0.clone() {
            Place::Directory { root, dir } => {
                let path = dir.join(name);
                in_directory(root, move || remove_if_present(&path)).await
            }
            Place::Bucket(config, prefix) => {
                match client(&config).await?.delete(&object_path(&prefix, name)).await {
                    Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                    Err(error) => Err(config.archive_error(&error)),
                }
            }
        }
    }
}

fn object_path(prefix: &str, name: &str) -> ObjectPath {
    format!("{prefix}/{name}").into()
}

async fn client(config: &ArchiveConfig) -> Result<Arc<dyn ObjectStore>> {
    let config = config.clone();
    run_blocking(move || config.build_client()).await
}

async fn upload_parts(
    config: &ArchiveConfig,
    mut file: tokio::fs::File,
    upload: &mut dyn MultipartUpload,
) -> Result<()> {
    loop {
        let mut part = Vec::new();
        if (&mut file).take(PART_BYTES).read_to_end(&mut part).await? == 0 {
            return upload.complete().await.map(drop).map_err(|error| config.archive_error(&error));
        }
        upload.put_part(part.into()).await.map_err(|error| config.archive_error(&error))?;
    }
}

async fn in_directory<T: Send + 'static>(
    root: PathBuf,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    run_blocking(move || {
        fs::metadata(&root).and_then(|_| job()).map_err(|error| {
            Error::Unavailable(format!(
                "the directory {} cannot be used: {error}; check that it exists, has room and is writable (a service needs \
                 it in ReadWritePaths)",
                root.display()
            ))
        })
    })
    .await
}

fn list_directory(dir: &Path) -> io::Result<Vec<(String, u64)>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let size = entry.metadata().ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len());
        files.extend(entry.file_name().into_string().ok().zip(size));
    }
    Ok(files)
}

/// Nodes with different user ids can share `root` through its group, and each leader goes on in the folders of the last one.
fn create_folder(root: &Path, dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| dir != root && !dir.is_dir()) else { return Ok(()) };
    create_folder(root, parent)?;
    fs::create_dir_all(dir)?;
    // Some network file systems have no modes.
    fs::set_permissions(dir, Permissions::from_mode(fs::metadata(root)?.permissions().mode() & 0o770)).ok();
    File::open(parent)?.sync_all()
}

fn copy_into(root: &Path, dir: &Path, name: &str, source: &Path) -> io::Result<()> {
    create_folder(root, dir)?;
    let unfinished = dir.join(format!("{name}{}", Shelf::UNFINISHED));
    remove_if_present(&unfinished)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&unfinished)?;
    // The folder alone decides who may read it.
    if dir != root && fs::metadata(dir)?.permissions().mode() & 0o007 == 0 {
        file.set_permissions(Permissions::from_mode(0o644)).ok();
    }
    let mut copy = || -> io::Result<()> {
        io::copy(&mut File::open(source)?, &mut file)?;
        file.sync_all()?;
        fs::rename(&unfinished, dir.join(name))?;
        File::open(dir)?.sync_all()
    };
    copy().inspect_err(|_| drop(fs::remove_file(&unfinished)))
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
