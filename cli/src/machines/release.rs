//! Where the programs come from: a release in a directory or at a URL, or the directory of this program.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use sha2::{Digest, Sha256};
use stratavore_proto::release::{self, OLDEST_SUPPORTED};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::facts::{CLI, Facts, Package};
use super::plan::{Offer, Payload};
use super::units::Units;
use super::{ReleaseArg, Role};
use crate::errors::{Exit, Failure, Result};
use crate::view;

const SUMS: &str = "SHA256SUMS";

#[derive(Debug)]
pub(super) struct Release {
    /// `None` stands for the directory of this program.
    listing: Option<Listing>,
    version: String,
    /// For what is downloaded or unpacked.
    scratch: TempDir,
    /// Every file is fetched and verified once, however many machines want it.
    prepared: Mutex<BTreeMap<String, Result<Payload>>>,
}

#[derive(Debug)]
struct Listing {
    place: String,
    /// By file name.
    checksums: BTreeMap<String, String>,
}

impl Release {
    pub(super) async fn open(argument: &ReleaseArg) -> Result<Self> {
        let scratch = tempfile::tempdir().map_err(|error| {
            Failure::new(Exit::Generic, "cannot make a temporary directory")
                .cause(error.to_string())
                .advise("set TMPDIR to a directory with room")
        })?;
        let (listing, version) = match &argument.release {
            None => (None, env!("CARGO_PKG_VERSION").to_owned()),
            Some(place) => {
                let path = fetch(place, SUMS, scratch.path()).await?;
                let text = std::fs::read_to_string(&path).map_err(|error| unreadable(&path, &error))?;
                let checksums = parse_checksums(&text);
                let version = version_of(&checksums)?;
                check_supported(&version)?;
                (Some(Listing { place: place.clone(), checksums }), version)
            }
        };
        Ok(Self { listing, version, scratch, prepared: Mutex::default() })
    }

    pub(super) fn version(&self) -> &str {
        &self.version
    }

    pub(super) async fn offer(&self, facts: &Facts, role: Role) -> Result<Offer> {
        let mut prepared = self.prepared.lock().await;
        let (version, architecture) = (self.version.clone(), facts.architecture.as_str());
        let is_named = self.listing.is_some();
        let package = facts.package_of(role).map(|package| package_name(package, &version, architecture));
        if let Some(name) = package {
            let main = self.listed(&mut prepared, &name).await?;
            return Ok(Offer { version, main, cli: None, units: None, is_named });
        }
        let main = self.program(&mut prepared, architecture, role.program()).await?;
        let cli = Some(self.program(&mut prepared, architecture, CLI).await?);
        Ok(Offer { version, main, cli, units: Some(self.units(architecture)?), is_named })
    }

    /// The archive has to be unpacked already.
    fn units(&self, architecture: &str) -> Result<Units> {
        let root = self.scratch.path().join(architecture).join(format!("stratavore-{}", self.version));
        let units = Units::read(&root).map_err(|error| unreadable(&root, &error))?;
        if units.is_none() && self.listing.is_some() {
            view::print_message("the release has no units, so those of this command line are used");
        }
        Ok(units.unwrap_or_else(Units::built_in))
    }

    /// A file that `SHA256SUMS` names.
    async fn listed(&self, prepared: &mut BTreeMap<String, Result<Payload>>, name: &str) -> Result<Payload> {
        let Some(listing) = &self.listing else {
            return Err(Failure::new(Exit::NotFound, format!("it needs the package {name}"))
                .cause("its programs were installed from a package, and no release is given")
                .advise("give --release DIR or --release URL"));
        };
        if let Some(known) = prepared.get(name) {
            return known.clone();
        }
        let verified = listing.verified(name, self.scratch.path()).await;
        prepared.insert(name.to_owned(), verified.clone());
        verified
    }

    async fn program(
        &self,
        prepared: &mut BTreeMap<String, Result<Payload>>,
        architecture: &str,
        name: &str,
    ) -> Result<Payload> {
        let key = format!("{architecture}/{name}");
        if let Some(known) = prepared.get(&key) {
            return known.clone();
        }
        let directory = if self.listing.is_some() {
            let archive = format!("stratavore-{}-{architecture}-linux.tar.gz", self.version);
            let archive = self.listed(prepared, &archive).await?;
            self.unpack(&archive, architecture).await?
        } else {
            own_directory(architecture)?
        };
        let path = directory.join(name);
        if !path.is_file() {
            let place = self
                .listing
                .as_ref()
                .map_or_else(|| directory.display().to_string(), |listing| listing.place.clone());
            return Err(Failure::new(
                Exit::NotFound,
                format!("there is no {name} for its architecture, {architecture}"),
            )
            .cause(format!("it was looked for in {place}"))
            .advise("give --release with a release that has it"));
        }
        let measured = measure(name, path).await;
        prepared.insert(key, measured.clone());
        measured
    }

    /// Returns the directory of the archive's programs.
    async fn unpack(&self, archive: &Payload, architecture: &str) -> Result<PathBuf> {
        let (root, inside) = (self.scratch.path().join(architecture), format!("stratavore-{}", self.version));
        if !root.exists() {
            std::fs::create_dir(&root).map_err(|error| unreadable(&root, &error))?;
            let mut tar = Command::new("tar");
            // GNU tar takes a relative name with a colon for a file on another machine.
            let path =
                std::path::absolute(&archive.path).map_err(|error| unreadable(&archive.path, &error))?;
            tar.arg("-xzf").arg(path).arg("-C").arg(&root).arg(&inside);
            if let Err(cause) = run_tool(tar).await {
                std::fs::remove_dir_all(&root).ok();
                return Err(Failure::new(Exit::Generic, format!("cannot unpack {}", archive.name))
                    .cause(cause)
                    .advise("check that tar is installed here, and that TMPDIR has room"));
            }
        }
        Ok(root.join(inside).join("bin"))
    }
}

impl Listing {
    async fn verified(&self, name: &str, scratch: &Path) -> Result<Payload> {
        let Some(expected) = self.checksums.get(name) else {
            return Err(Failure::new(Exit::NotFound, "the release has nothing for its architecture")
                .cause(format!("{SUMS} of {} does not list {name}", self.place))
                .advise("give --release with a release that has this file"));
        };
        let payload = measure(name, fetch(&self.place, name, scratch).await?).await?;
        if payload.checksum != *expected {
            return Err(Failure::new(Exit::Generic, format!("{name} is damaged"))
                .cause(format!("its checksum is not the one in {SUMS} of {}", self.place))
                .advise("get the release again"));
        }
        Ok(payload)
    }
}

fn package_name(package: Package, version: &str, architecture: &str) -> String {
    match (package, architecture) {
        (Package::Deb, "x86_64") => format!("stratavore_{version}_amd64.deb"),
        (Package::Deb, _) => format!("stratavore_{version}_arm64.deb"),
        (Package::Rpm, _) => format!("stratavore-{version}-1.{architecture}.rpm"),
    }
}

pub(super) fn parse_checksums(text: &str) -> BTreeMap<String, String> {
    let entry = |(checksum, name): (&str, &str)| {
        let name = name.trim().trim_start_matches('*').trim_start_matches("./");
        (name.to_owned(), checksum.to_ascii_lowercase())
    };
    text.lines().filter_map(|line| line.split_once(' ')).map(entry).collect()
}

/// The one version that the names of the archives have.
pub(super) fn version_of(checksums: &BTreeMap<String, String>) -> Result<String> {
    let is_version = |text: &&str| {
        !text.is_empty()
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-+~".contains(letter))
    };
    let stems =
        checksums.keys().filter_map(|name| name.strip_prefix("stratavore-")?.strip_suffix("-linux.tar.gz"));
    let mut versions: Vec<&str> =
        stems.filter_map(|stem| Some(stem.rsplit_once('-')?.0)).filter(is_version).collect();
    versions.dedup();
    let cause = match versions.as_slice() {
        [version] => return Ok((*version).to_owned()),
        [] => format!("{SUMS} lists no stratavore-VERSION-ARCH-linux.tar.gz"),
        several => format!("{SUMS} lists several versions: {}", several.join(", ")),
    };
    Err(Failure::usage("cannot tell the version of the release")
        .cause(cause)
        .advise("give --release with the directory or URL of one release"))
}

pub(super) fn check_supported(version: &str) -> Result<()> {
    if release::is_supported(version) {
        return Ok(());
    }
    Err(Failure::new(Exit::Conflict, format!("cannot install release {version}"))
        .cause(format!("the oldest release that works with this program is {OLDEST_SUPPORTED}"))
        .advise(format!("give --release with {OLDEST_SUPPORTED} or a later release")))
}

fn own_directory(architecture: &str) -> Result<PathBuf> {
    use std::env::consts::{ARCH, OS};
    if (OS, ARCH) != ("linux", architecture) {
        return Err(Failure::new(
            Exit::NotFound,
            format!("there are no programs for its architecture, {architecture} Linux"),
        )
        .cause(format!("those on this machine are for {ARCH} {OS}"))
        .advise("give --release DIR or --release URL"));
    }
    let program = std::env::current_exe().map_err(|error| unreadable(Path::new(CLI), &error))?;
    Ok(program.parent().map(Path::to_path_buf).unwrap_or_default())
}

/// The path of a release's file, which is downloaded into `scratch` if it has to be.
async fn fetch(place: &str, name: &str, scratch: &Path) -> Result<PathBuf> {
    if !place.starts_with("https://") && !place.starts_with("http://") {
        return Ok(Path::new(place).join(name));
    }
    let (url, path) = (format!("{}/{name}", place.trim_end_matches('/')), scratch.join(name));
    let redirects = if place.starts_with("https://") { "=https" } else { "=http,https" };
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location", "--globoff", "--proto-redir", redirects]);
    // Only a download that stands still is given up.
    curl.args(["--connect-timeout", "30", "--speed-limit", "1", "--speed-time", "120"]);
    curl.arg("--output").arg(&path).arg("--url").arg(&url);
    run_tool(curl).await.map_err(|cause| {
        Failure::new(Exit::Generic, format!("cannot download {url}")).cause(cause).advise(
            "check the address and that curl is installed, or download the release and give its directory",
        )
    })?;
    Ok(path)
}

async fn run_tool(mut command: Command) -> std::result::Result<(), String> {
    let output =
        command.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}

pub(super) async fn measure(name: &str, path: PathBuf) -> Result<Payload> {
    let source = path.clone();
    let hash = move || -> io::Result<(u64, String)> {
        let mut hasher = digest_io::IoWrapper(Sha256::new());
        let bytes = io::copy(&mut std::fs::File::open(source)?, &mut hasher)?;
        Ok((bytes, data_encoding::HEXLOWER.encode(&hasher.0.finalize())))
    };
    let hashed = tokio::task::spawn_blocking(hash).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    let (bytes, checksum) = hashed.map_err(|error| unreadable(&path, &error))?;
    Ok(Payload { name: name.to_owned(), path, bytes, checksum })
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::NotFound, format!("cannot read {}", path.display()))
        .cause(error.to_string())
        .advise(format!("give --release with a directory that has {SUMS} and the files that it lists"))
}
