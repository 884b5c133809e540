//! Finds out before the model starts whether git can handle Git LFS files here, and whether changes to them could be published.

use super::git::Git;

const NO_FILTER: &str = "changes to Git LFS files cannot be published, because this session has no LFS filter; next: \
    install git-lfs on every host";
const NO_PROGRAM: &str = "the Git LFS files are only pointers and must not be edited, because git-lfs is missing in here; next: \
    install it in the session's image";
const OWN_SERVER: &str = "this repository names a Git LFS server, and changes to LFS files cannot be published unless that is \
    the forge's own; next: fetch such work with `stratavore pull`, and push it from there";
const SERVER_KEYS: &str = r"^(lfs\.|remote\.origin\.lfs)(push)?url$";

/// A host configures the filter if it has git-lfs itself, but a container can lack it, and git would then fail on every command that
/// reads such a file. Returns what the person and the model should know.
pub(super) fn withdraw_unusable_filter(git: Git<'_>) -> std::io::Result<Option<&'static str>> {
    let may_have_filter = git.0.join(".git/lfs").is_dir() || git.0.join(".gitmodules").is_file();
    if !may_have_filter || git.run("version", &[]).is_err() || stratavore_checkpoint::has_git_lfs() {
        return Ok(None);
    }
    let had_filter = stratavore_checkpoint::withdraw_lfs(git.0).map_err(std::io::Error::other)?;
    Ok(had_filter.then_some(NO_PROGRAM))
}

/// What the person and the model should know.
pub(super) fn warning(git: Git<'_>) -> Option<&'static str> {
    let finds =
        |command: &str, argument: &str| git.run(command, &[argument]).is_ok_and(|found| !found.is_empty());
    if !finds("grep -l -F filter=lfs --", ":(glob)**/.gitattributes") {
        None
    } else if !finds("config --get-regexp", r"^filter\.lfs\.(clean|process)$") {
        Some(NO_FILTER)
    } else {
        let has_server = finds("config --get-regexp", SERVER_KEYS)
            || finds("config --blob HEAD:.lfsconfig --get-regexp", SERVER_KEYS);
        has_server.then_some(OWN_SERVER)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_repository_with_lfs_files_and_its_own_server_is_warned_about_the_server() {
        let tracked = "*.png filter=lfs diff=lfs merge=lfs -text\n";
        let server = "[lfs]\nurl = https://lfs.example.test\n";
        for (attributes, lfs_config, expected) in [
            ("*.png binary\n", server, None),
            (tracked, "[lfs]\nfetchexclude = video\n", None),
            (tracked, server, Some(OWN_SERVER)),
            (tracked, "[remote \"origin\"]\r\nlfsPushUrl = https://lfs.example.test\r\n", Some(OWN_SERVER)),
        ] {
            let tree = tempfile::tempdir().unwrap();
            fs::create_dir(tree.path().join("assets")).unwrap();
            fs::write(tree.path().join("assets/.gitattributes"), attributes).unwrap();
            fs::write(tree.path().join(".lfsconfig"), lfs_config).unwrap();
            let git = Git(tree.path());
            for command in [
                "init -q",
                "config filter.lfs.clean cat",
                "add .",
                "-c user.name=test -c user.email=test@example.test commit -qm first",
            ] {
                git.run(command, &[]).unwrap();
            }
            assert_eq!(warning(git), expected, "{attributes}{lfs_config}");
        }
    }
}
