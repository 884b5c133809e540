//! Collects a user's personal files for an agent program (instructions, settings, skills and the git identity), encodes them, and
//! installs them on a host. They go into the session's private home: its own directory for the program's settings. Credentials
//! (logins) are never copied.

pub(crate) mod json;
mod secret;
pub(crate) mod toml;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::{Env, Error, Kind, Result, files, git};

const BYTES_MAX: usize = 16 << 20;
/// The limit on visited files and folders. Symlinks can make a small folder look endless.
const VISITS_MAX: usize = 20_000;
/// The first line of the encoding. For each file, a line `LENGTH x|- PATH` and the file's bytes follow; `x` marks an executable.
const MAGIC: &[u8] = b"stratavore home 1\n";
/// The maximum length of a file's header line, without the path.
const HEADER_BYTES_MAX: usize = 12;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Home {
    /// The files, by their paths in the private home.
    pub files: BTreeMap<String, HomeFile>,
    /// The items that are not copied, each with the reason. Not part of [`Home::to_bytes`].
    pub left_out: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HomeFile {
    pub executable: bool,
    pub bytes: Vec<u8>,
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_prefix('*').map_or(pattern == name, |end| name.ends_with(end))
}

/// Rejects a path that is not among the personal files of any agent program.
fn check_path(path: &str) -> Result<()> {
    let root = path.split('/').next().unwrap_or(path);
    let personal =
        Kind::ALL.iter().flat_map(|kind| kind.adapter().properties().personal).any(|it| matches(it, root));
    if files::is_safe(path) && (personal || path == git::IDENTITY) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "{path:?} is not a personal settings path. Launch with the cluster's version of stratavore"
    )))
}

impl Home {
    pub fn collect(kind: Kind, env: Env, cwd: &Path) -> Result<Home> {
        let mut collector = Collector {
            home: Home::default(),
            bytes_left: BYTES_MAX - MAGIC.len(),
            visits: 0,
            ancestors: Vec::new(),
        };
        let identity = git::identity(env, cwd);
        if !identity.is_empty() {
            collector.add(git::IDENTITY, serde_json::json!(identity).to_string().into_bytes(), false).ok();
        }
        let properties = kind.adapter().properties();
        if let Some(home) = properties.default_home(env).map(|home| cwd.join(home)) {
            let names = files::names(&home);
            for name in
                properties.personal.iter().flat_map(|it| names.iter().filter(|name| matches(it, name)))
            {
                collector.visit(&home.join(name), name);
            }
        }
        // Codex also takes skills from the folder that several agents share.
        let shared = env("HOME").map(|home| Path::new(&home).join(".agents/skills"));
        if let Some(shared) = shared.filter(|path| kind == Kind::Codex && path.exists()) {
            collector.visit(&shared, "skills");
        }
        Ok(collector.home)
    }

    /// Encodes the files. The same files always give the same bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut all = MAGIC.to_vec();
        for (path, HomeFile { executable, bytes }) in &self.files {
            all.extend(
                format!("{} {} {path}\n", bytes.len(), if *executable { 'x' } else { '-' }).as_bytes(),
            );
            all.extend(bytes);
        }
        all
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Home> {
        let damaged =
            || Error::Invalid("the personal settings are damaged or of a newer version. Launch again".into());
        let mut rest = bytes.strip_prefix(MAGIC).filter(|_| bytes.len() <= BYTES_MAX).ok_or_else(damaged)?;
        let mut home = Home::default();
        while !rest.is_empty() {
            let (path, file) = next_file(&mut rest).ok_or_else(damaged)?;
            check_path(path)?;
            home.files.insert(path.to_owned(), file);
        }
        Ok(home)
    }

    /// Writes the files into `dir`. It replaces files of the same names and leaves all others.
    pub fn install(&self, dir: &Path) -> Result<()> {
        self.files.keys().try_for_each(|path| check_path(path))?;
        self.files.iter().try_for_each(|(path, file)| {
            files::write(dir, path, &file.bytes, if file.executable { 0o700 } else { 0o600 })
        })
    }
}

fn next_file<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, HomeFile)> {
    let header = rest.split_off(..=rest.iter().position(|byte| *byte == b'\n')?)?;
    let mut words = str::from_utf8(header).ok()?.trim_end_matches('\n').splitn(3, ' ');
    let bytes = rest.split_off(..words.next()?.parse().ok()?)?.to_vec();
    let executable = words.next()? == "x";
    Some((words.next()?, HomeFile { executable, bytes }))
}

struct Collector {
    home: Home,
    /// How many more bytes fit into the encoding.
    bytes_left: usize,
    visits: usize,
    /// The canonical paths of the folders that are being walked, to detect symlink loops.
    ancestors: Vec<PathBuf>,
}

const OVER_LIMIT: &str = "beyond 16 MiB or 20,000 files";
const UNREADABLE: &str = "cannot be read";

impl Collector {
    fn visit(&mut self, source: &Path, path: &str) {
        self.visits += 1;
        if let Err(why) = self.pack(source, path) {
            self.home.left_out.push(format!("{} ({why})", path.escape_debug()));
        }
    }

    fn pack(&mut self, source: &Path, path: &str) -> Result<(), &'static str> {
        let canonical = source.canonicalize().map_err(|_| UNREADABLE)?;
        let metadata = canonical.metadata().map_err(|_| UNREADABLE)?;
        if !files::is_safe(path) {
            return Err("a control character in its name");
        } else if secret::is_file(path) || secret::is_file(&canonical.to_string_lossy()) {
            return Err("may hold a login");
        } else if self.ancestors.iter().any(|folder| folder.starts_with(&canonical)) {
            return Err("a link to a folder above it");
        } else if self.visits > VISITS_MAX || metadata.len() > self.bytes_left as u64 {
            return Err(OVER_LIMIT);
        } else if metadata.is_dir() {
            canonical.read_dir().map_err(|_| UNREADABLE)?;
            self.ancestors.push(canonical.clone());
            // `.system` holds the skills that come with Codex.
            for name in
                files::names(&canonical).iter().filter(|name| ![".git", ".system"].contains(&name.as_str()))
            {
                self.visit(&canonical.join(name), &format!("{path}/{name}"));
            }
            self.ancestors.pop();
            return Ok(());
        }
        let mut bytes = files::read(&canonical).ok_or(UNREADABLE)?;
        let mut removed = Vec::new();
        if path == "settings.json" {
            bytes = json::without_logins(&bytes, &mut removed).ok_or("not a JSON object")?.into_bytes();
        } else if path.ends_with(".toml") && !path.starts_with("skills/") {
            bytes = toml::without_logins(&decode(&bytes), &mut removed).ok_or("not TOML")?.into_bytes();
        }
        self.home.left_out.extend(removed.iter().map(|key| format!("{path}: {key} (may hold a login)")));
        self.add(path, bytes, metadata.permissions().mode() & 0o100 != 0)
    }

    fn add(&mut self, path: &str, bytes: Vec<u8>, executable: bool) -> Result<(), &'static str> {
        self.bytes_left =
            self.bytes_left.checked_sub(HEADER_BYTES_MAX + path.len() + bytes.len()).ok_or(OVER_LIMIT)?;
        self.home.files.entry(path.to_owned()).or_insert(HomeFile { executable, bytes });
        Ok(())
    }
}

/// Decodes UTF-8 or UTF-16 text, and removes the byte order mark.
fn decode(bytes: &[u8]) -> String {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    }
}

/// The length of the string that `text` begins with, quotes included.
fn string_length(text: &str, quote: &str) -> Option<usize> {
    let mut at = quote.len();
    while !text.as_bytes().get(at..)?.starts_with(quote.as_bytes()) {
        at += if quote.starts_with('"') && text.as_bytes().get(at) == Some(&b'\\') { 2 } else { 1 };
    }
    Some(at + quote.len())
}
