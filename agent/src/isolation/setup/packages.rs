//! Handles `workspace.packages`. A container installs them. Other sessions have the host's, and are told which are missing.

use std::collections::BTreeSet;
use std::process::Command;

/// The parser has checked the names, so they need no quotes.
pub(super) fn install_command(packages: &[String]) -> Option<String> {
    let names = packages.join(" ");
    (!packages.is_empty()).then(|| {
        format!(
            "dpkg -s {names} >/dev/null 2>&1 || $([ $(id -u) = 0 ] || echo sudo) sh -c \
             'apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -qy {names}'"
        )
    })
}

/// This must run outside the sandbox, which does not have dpkg's database.
pub(crate) fn warning(packages: &[String]) -> Option<String> {
    packages.first()?;
    let output =
        Command::new("dpkg-query").args(["-Wf", "${db:Status-Status} ${Package},${Provides}\n"]).output();
    let list = output
        .ok()
        .filter(|output| output.status.success())
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    compare(packages, list.as_deref())
}

fn compare(packages: &[String], list: Option<&str>) -> Option<String> {
    let Some(list) = list else {
        return Some(format!(
            "the host has no dpkg, so it is unknown whether it has the equivalents of these Debian packages: {}",
            packages.join(" ")
        ));
    };
    let names =
        list.lines().filter_map(|line| line.strip_prefix("installed ")).flat_map(|line| line.split(','));
    // Newer releases add this suffix to many libraries.
    let installed = BTreeSet::from_iter(
        names.filter_map(|name| Some(name.split_whitespace().next()?.trim_end_matches("t64"))),
    );
    let missing = Vec::from_iter(
        packages.iter().map(String::as_str).filter(|name| !installed.contains(name.trim_end_matches("t64"))),
    );
    (!missing.is_empty()).then(|| {
        format!("the host lacks some of `workspace.packages`; if a command needs them, its operator can run `sudo apt-get install {}`", missing.join(" "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_packages_are_named_and_unknown_is_not_fine() {
        let list = "installed make,\ninstalled zlib1g-dev,libz-dev (= 1.2), zlib\nconfig-files jq,\ninstalled libcups2t64,\n";
        let wanted = ["make", "libz-dev", "libcups2", "jq", "ffmpeg"].map(String::from);
        assert_eq!(compare(&wanted[..3], Some(list)), None);
        assert!(compare(&wanted, Some(list)).unwrap().ends_with("install jq ffmpeg`"));
        assert!(compare(&wanted, None).unwrap().contains("unknown"));
    }
}
