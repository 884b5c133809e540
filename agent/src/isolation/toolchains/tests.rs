use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::*;

const LOGIN: &str = "token = 'HIDDEN'";

/// A manager, its entry of `PATH`, a program that must appear in the session's home, and files with a login.
const LAYOUTS: [(&str, &str, &str, &str); 10] = [
    (
        "nvm",
        ".nvm/versions/node/v24/bin",
        ".nvm/versions/node/v24/bin/node",
        ".npmrc .nvm/versions/node/v24/etc/npmrc",
    ),
    (
        "fnm",
        ".local/share/fnm/node-versions/v24/installation/bin",
        ".local/share/fnm/node-versions/v24/installation/bin/node",
        ".local/share/fnm/node-versions/v24/installation/etc/npmrc",
    ),
    (
        "volta",
        ".volta/bin",
        ".volta/tools/image/node/24/bin/node",
        ".volta/hooks.json .volta/tools/image/node/24/etc/npmrc",
    ),
    (
        "pyenv",
        ".pyenv/shims",
        ".pyenv/versions/3.13/bin/python",
        ".pyenv/versions/3.13/pip.conf .pyenv/plugins/own/.git/config",
    ),
    (
        "uv",
        ".local/bin",
        ".local/share/uv/python/cpython-3.13/bin/python",
        ".local/share/uv/credentials/credentials.toml .local/bin/deploy",
    ),
    (
        "rustup",
        ".cargo/bin",
        ".rustup/toolchains/stable/bin/rustc",
        ".cargo/credentials.toml .cargo/config.toml .rustup/settings.toml",
    ),
    (
        "mise",
        ".local/share/mise/shims",
        ".local/share/mise/installs/python/3/bin/python",
        ".config/mise/config.toml .local/share/mise/installs/python/3/pip.conf",
    ),
    ("asdf", ".asdf/shims", ".asdf/installs/ruby/3/bin/ruby", ".asdfrc .asdf/installs/ruby/3/etc/gemrc"),
    (
        "sdkman",
        ".sdkman/candidates/maven/3/bin",
        ".sdkman/candidates/maven/3/bin/mvn",
        ".sdkman/candidates/maven/3/conf/settings.xml .sdkman/candidates/gradle/9/init.d/a.gradle",
    ),
    ("rbenv", ".rbenv/shims", ".rbenv/versions/3/bin/ruby", ".rbenv/vars .rbenv/versions/3/etc/gemrc"),
];

fn write(file: &Path, text: &str) {
    fs::create_dir_all(file.parent().expect("it is in a home")).expect("the disk has room");
    fs::write(file, text)
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o755)))
        .expect("the disk has room");
}

fn prepare(toolchains: &Toolchains, dir: &Path) -> Vec<Mount> {
    let run = RunDir(dir.join("run"));
    fs::create_dir_all(run.shown()).and_then(|()| toolchains.prepare(&run)).expect("the disk has room")
}

/// Where a sandbox with these mounts can read a file of the host.
fn shown_at(mounts: &[Mount], file: &Path) -> Option<PathBuf> {
    let place = mounts.iter().find_map(|mount| Some(mount.to.join(file.strip_prefix(&mount.from).ok()?)))?;
    let topmost = mounts.iter().rfind(|mount| place.starts_with(&mount.to))?;
    file.starts_with(&topmost.from).then_some(place)
}

#[test]
fn x1_a_login_that_the_host_writes_later_is_behind_no_mount() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().canonicalize().unwrap().join("ci");
    let versions = home.join(".nvm/versions/node");
    let programs = ["v1/bin/node", "v1/lib/libnode.so", "v1/lib/node_modules/npm/bin/npm"];
    programs.iter().for_each(|file| write(&versions.join(file), ""));
    let host = Host { path: vec![versions.join("v1/bin")], home, variables: Variables::new() };
    let found =
        Toolchains::for_sandbox(&host, &BubblewrapSettings { shows_toolchains: true, ..Default::default() });
    let mounts = prepare(&found, dir.path());
    for login in ["v1/etc/npmrc", "v1/pip.conf", "v1/lib/node_modules/npm/npmrc", "v2/etc/npmrc"] {
        let file = versions.join(login);
        write(&file, LOGIN);
        assert_eq!(shown_at(&mounts, &file), None, "{login}");
        assert_eq!(shown_at(&prepare(&found, dir.path()), &file), None, "{login} in a later sandbox");
    }
    assert!(programs.iter().all(|file| shown_at(&mounts, &versions.join(file)).is_some()), "{mounts:?}");
}

#[test]
fn x1_each_manager_gives_its_programs_and_no_login_unless_it_is_switched_off() {
    for (name, entry, program, logins) in LAYOUTS {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().canonicalize().unwrap().join("ci");
        write(&home.join(entry).join(name), "");
        write(&home.join(program), "");
        logins.split(' ').for_each(|file| write(&home.join(file), LOGIN));
        let host =
            Host { path: vec![home.join(entry)], home: "/nowhere".into(), variables: Variables::new() };

        let found = Toolchains::for_sandbox(
            &host,
            &BubblewrapSettings { shows_toolchains: true, ..Default::default() },
        );
        assert!(found.managers.contains(&name), "{name}: {found:?}");
        assert!(found.variables["PATH"].contains(&format!("{HOME}/{entry}")), "{name}: {found:?}");
        let linked = found.skeleton.0.iter().find_map(|(place, entry)| match entry {
            Entry::Link(target) => Some(target.join(Path::new(program).strip_prefix(place).ok()?)),
            Entry::File { .. } => None,
        });
        let mounts = prepare(&found, dir.path());
        assert!(linked.is_some() && linked == shown_at(&mounts, &home.join(program)), "{name}: {found:?}");
        logins.split(' ').for_each(|file| assert_eq!(shown_at(&mounts, &home.join(file)), None, "{file}"));
        assert!(!format!("{found:?}").contains("HIDDEN"), "{name}: {found:?}");
        assert_eq!(found.hidden.is_empty(), name != "uv");

        let off = Toolchains::for_sandbox(&host, &BubblewrapSettings::default());
        assert_eq!((off.mounts, off.hidden), (Vec::new(), vec![home.join(entry).display().to_string()]));
    }
}

#[test]
fn only_the_versions_are_taken_from_the_settings_of_mise() {
    let home = tempfile::tempdir().unwrap();
    let text = "\u{feff}[env]\r\nA = 'HIDDEN'\r\n[tools]\r\nnode = '24' # HIDDEN\r\ngo = ['1', '2']\r\nx = { version = '3', url = 'HIDDEN' }";
    write(&home.path().join(".config/mise/config.toml"), text);
    let (_, kept) = managers::DefaultVersions::Mise.extract(home.path(), home.path()).unwrap();
    assert_eq!(kept.trim(), r#"tools = { node = ["24"], go = ["1", "2"], x = ["3"] }"#);
}
