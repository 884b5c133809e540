//! Finds the executables that `stratavore up` starts: the node (`stratavored`) and the host agent (`stratavore-agent`). The
//! search covers the directory of the running `stratavore` executable first, and then PATH.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

use crate::errors::{Exit, Failure, Result};

/// The paths of the two executables.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub(crate) node: PathBuf,
    pub(crate) host_agent: PathBuf,
}

impl Programs {
    /// Finds both programs.
    ///
    /// # Errors
    /// Fails with the name of the program that is missing.
    pub(crate) fn find() -> Result<Self> {
        Ok(Self { node: find("stratavored")?, host_agent: find("stratavore-agent")? })
    }
}

/// Finds the program called `name`.
///
/// # Errors
/// Fails with [`Exit::NotFound`] if the program is neither next to the running executable nor on PATH.
pub(crate) fn find(name: &str) -> Result<PathBuf> {
    let current_exe = std::env::current_exe().ok();
    let exe_dir = current_exe.as_deref().and_then(Path::parent);
    let path = std::env::var_os("PATH").unwrap_or_default();
    search(name, exe_dir, &path).ok_or_else(|| {
        let searched =
            exe_dir.map_or_else(|| "on PATH".to_owned(), |dir| format!("in {} and on PATH", dir.display()));
        Failure::new(Exit::NotFound, format!("the program {name} is missing"))
            .cause(format!("it was looked for {searched}"))
            .advise(
                "run `make build`, or install stratavore, stratavored and stratavore-agent in one directory",
            )
    })
}

/// The first executable file called `name` in `exe_dir` or in the directories of `path`, the value of PATH.
fn search(name: &str, exe_dir: Option<&Path>, path: &OsStr) -> Option<PathBuf> {
    let dirs = exe_dir.map(Path::to_path_buf).into_iter().chain(std::env::split_paths(path));
    dirs.map(|dir| dir.join(name)).find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn create_script(dir: &Path, mode: u32) -> PathBuf {
        let file = dir.join("p");
        std::fs::write(&file, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        file
    }

    #[test]
    fn the_directory_of_the_cli_is_searched_before_path_and_only_executable_files_count() {
        let (exe_dir, path_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let script_on_path = create_script(path_dir.path(), 0o755);
        let path = path_dir.path().as_os_str();
        assert_eq!(search("p", Some(exe_dir.path()), path), Some(script_on_path.clone()));
        create_script(exe_dir.path(), 0o644);
        assert_eq!(search("p", Some(exe_dir.path()), path), Some(script_on_path));
        let script_in_exe_dir = create_script(exe_dir.path(), 0o755);
        assert_eq!(search("p", Some(exe_dir.path()), path), Some(script_in_exe_dir));
        assert_eq!(search("q", None, path), None);
    }
}
