//! What a work tree says about its environment: which files decide what its setup makes, and where a layer can be mounted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use globset::{Candidate, GlobBuilder, GlobSet};
use sha2::{Digest, Sha256};

use crate::Settings;
use crate::error::{Result, WithPath};
use crate::git::{Git, bytes_to_path, split_at_nul};
use crate::repository::Repository;
use crate::store::{Format, Store};
use crate::tree_writer::is_path_allowed;

/// The only file of a directory over which a sandbox has a *layer*: a part of an environment, mounted as an overlay. A checkpoint
/// cannot see what is in there.
pub const LAYER_MARKER: &str = ".stratavore-layer";

/// They count in every directory, unless `workspace.inputs` names others.
const USUAL_INPUTS: &str = "*.lock *.lockb *.lockfile *-lock.json *-lock.yaml *.lock.json npm-shrinkwrap.json package.json \
    pnpm-workspace.yaml .npmrc .yarnrc* .nvmrc .node-version patches/*.patch *requirements*.txt requirements/*.txt constraints*.txt \
    pyproject.toml setup.py setup.cfg Pipfile environment.y*ml .python-version Cargo.toml rust-toolchain* go.mod go.sum go.work \
    Gemfile composer.json pom.xml *.gradle *.gradle.kts *.versions.toml *.csproj mix.exs .tool-versions mise.toml Makefile \
    .devcontainer/** .devcontainer.json";

/// Calls `work` with a way to run git in the tree, which need not be a repository.
fn with_git<T>(tree: &Path, work: impl FnOnce(&dyn Fn(&str) -> Git) -> Result<T>) -> Result<T> {
    let tree = tree.canonicalize().with_path(tree)?;
    if let Some(repository) = Repository::open_work_tree(&tree)? {
        return work(&|arguments| repository.query(arguments));
    }
    let scratch = tempfile::tempdir().with_path(&tree)?;
    let store = Store::open(scratch.path(), Format::Sha1)?;
    work(&|arguments| {
        Git::new(&tree, arguments).with_short_timeout().env("GIT_DIR", &store.dir).env("GIT_WORK_TREE", &tree)
    })
}

/// A hash of the setup command and of the files that it depends on: the inputs, the carried files, the files that the command
/// names, and the commits of submodules.
pub fn inputs_hash(tree: &Path) -> Result<String> {
    inputs_hash_with(tree, Settings::read(tree)?)
}

/// Likewise, for `settings` that are not in the tree.
pub fn inputs_hash_with(tree: &Path, settings: Settings) -> Result<String> {
    let setup = settings.setup.unwrap_or_default();
    let (listed, index) = with_git(tree, |git| {
        let list = |arguments, patterns: &[String]| match patterns {
            [] => Ok(Vec::new()),
            _ => git(arguments)
                .args(patterns.iter().map(|glob| format!(":(glob){}", glob.trim_start_matches("./"))))
                .run(),
        };
        let inputs = match &settings.inputs {
            Some(patterns) => list("ls-files -zco --exclude-standard --", patterns)?,
            None => usual_inputs(&git("ls-files -zco --exclude-standard").run()?),
        };
        let listed = [inputs, list("ls-files -zo --", &settings.carry)?];
        Ok((
            listed.concat(),
            tree.join(".gitmodules").exists().then(|| git("ls-files -zs").run()).transpose()?,
        ))
    })?;
    let words = setup.split(|c: char| c.is_whitespace() || "\"';&|()=<".contains(c));
    let words =
        words.chain(settings.services.iter().flat_map(|services| &services.files).map(String::as_str));
    // Git lists nothing inside a submodule, but a pattern can name such a file.
    let named = words
        .chain(settings.inputs.iter().flatten().map(String::as_str))
        .map(|word| word.trim_start_matches("./").as_bytes());
    let names: BTreeSet<_> =
        split_at_nul(&listed).chain(named).filter(|name| is_path_allowed(name)).collect();

    let mut hash = Sha256::new_with_prefix(Sha256::digest(&setup));
    for name in names {
        let file = tree.join(bytes_to_path(name));
        if file.is_file() {
            hash.update([name, b"\0", file_hash(&file).with_path(&file)?.as_bytes()].concat());
        }
    }
    split_at_nul(&index.unwrap_or_default())
        .filter(|entry| entry.starts_with(b"160000 "))
        .for_each(|entry| hash.update(entry));
    Ok(data_encoding::HEXLOWER.encode(&hash.finalize()[..16]))
}

/// Selects from names that end in NUL. Git would take seconds to try each pattern on each file of a large tree.
fn usual_inputs(names: &[u8]) -> Vec<u8> {
    let glob = |text| GlobBuilder::new(&format!("**/{text}")).literal_separator(true).build();
    let inputs =
        GlobSet::new(USUAL_INPUTS.split(' ').flat_map(glob)).expect("the patterns are few and short");
    let is_input = |name: &&[u8]| inputs.is_match_candidate(&Candidate::from_bytes(*name));
    crate::git::join_terminated(split_at_nul(names).filter(is_input), 0)
}

pub fn file_hash(file: &Path) -> io::Result<String> {
    let mut hash = digest_io::IoWrapper(Sha256::new());
    io::copy(&mut File::open(file)?, &mut hash)?;
    Ok(data_encoding::HEXLOWER.encode(&hash.0.finalize()))
}

/// Makes the mount points for layers below `root`, and returns those of `dirs` that have got one. A layer must hide nothing, and in
/// a work tree git must ignore it.
pub fn make_mount_points(root: &Path, mut dirs: Vec<String>, is_work_tree: bool) -> Result<Vec<String>> {
    let root = root.canonicalize().with_path(root)?;
    dirs.retain(|name| {
        let dir = root.join(name);
        let is_real = |dir: &Path| dir.canonicalize().is_ok_and(|real| real == dir);
        let is_free = |entries: fs::ReadDir| entries.flatten().all(|entry| entry.file_name() == LAYER_MARKER);
        is_path_allowed(name.as_bytes())
            && dir.parent().is_some_and(is_real)
            && (fs::create_dir(&dir).is_ok() || (is_real(&dir) && dir.read_dir().is_ok_and(is_free)))
    });
    if is_work_tree && !dirs.is_empty() {
        // One call for each, since git gives up at a path inside a submodule.
        let is_ignored = |git: Git, name: &str| git.args([format!("./{name}")]).run().is_ok();
        dirs = with_git(&root, |git| {
            Ok(dirs.into_iter().filter(|name| is_ignored(git("check-ignore -q"), name)).collect())
        })?;
    }
    dirs.iter().try_for_each(|name| fs::write(root.join(name).join(LAYER_MARKER), "")).with_path(&root)?;
    Ok(dirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_inputs_are_those_that_git_would_select() {
        let dir = tempfile::tempdir().unwrap();
        for (number, star) in ["", "x", ".x", "x/y"].iter().enumerate() {
            for (before, after) in [("", ""), ("a/.b/", ""), ("my", ""), ("", "x"), ("c/", "/file")] {
                let top = dir.path().join(if number == 1 { String::new() } else { number.to_string() });
                for pattern in USUAL_INPUTS.split(' ') {
                    let file = top.join(format!("{before}{}{after}", pattern.replace('*', star)));
                    fs::create_dir_all(file.parent().unwrap()).and_then(|()| fs::write(file, "")).ok();
                }
            }
        }
        let globs = USUAL_INPUTS.split(' ').map(|name| format!(":(glob)**/{name}"));
        let [ours, gits] = with_git(dir.path(), |git| {
            Ok([usual_inputs(&git("ls-files -zo").run()?), git("ls-files -zo").args(globs).run()?])
        })
        .unwrap();
        assert!(split_at_nul(&ours).count() > 100);
        assert_eq!(String::from_utf8(ours), String::from_utf8(gits));
    }
}
