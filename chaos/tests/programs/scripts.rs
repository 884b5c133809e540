//! Tests the scripts that prepare a build: on the file layouts of several distributions, and with package managers that only
//! note their calls.

use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_chaos::ran::{Ran, run};
use stratavore_needs as needs;

fn in_project(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

#[track_caller]
fn shell(dir: &Path, script: &str) -> String {
    let mut sh = Command::new("sh");
    sh.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir);
    run(sh.args(["-ec", script]).current_dir(dir)).ok().stdout
}

/// Has all that a build needs but libclang. Its user is an ordinary one, who may use sudo without a password.
struct System(tempfile::TempDir);

const SYSTEM: &str = r#"mkdir bin
    files() { for file; do install -D /dev/null $file; done; }
    program() { printf '#!/bin/sh\n%s\n' "$2" >bin/$1; chmod +x bin/$1; }
    for name in bash env dirname cp; do ln -s $(command -v $name) bin/; done
    files bin/g++ bin/make bin/ccache bin/git usr/share/zoneinfo/Europe/Berlin calls
    program id 'echo 1000'
    program true :
    program sudo 'echo sudo >>calls; shift; exec "$@"'"#;
const FEDORAS_LIBCLANG: &str = "files usr/lib64/libclang.so.20.1 usr/lib/clang/20/include/stddef.h";

impl System {
    fn with(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        shell(dir.path(), &format!("{SYSTEM}\n{script}"));
        Self(dir)
    }

    fn run(&self, line: &str) -> Ran {
        let root = self.0.path();
        let mut sh = Command::new("/bin/sh");
        sh.env_clear().env("PATH", root.join("bin")).env("STRATAVORE_TEST_SYSTEM_ROOT", root);
        sh.env("SHELL", "/bin/sh").env("PACKAGES", in_project("chaos/tools/packages.sh"));
        run(sh.args(["-c", line]).current_dir(root))
    }

    fn check(&self, variables: &str) -> Ran {
        self.run(&format!("{variables} \"$PACKAGES\" build"))
    }

    fn calls(&self) -> String {
        std::fs::read_to_string(self.0.path().join("calls")).unwrap()
    }
}

#[test]
fn libclang_is_found_wherever_the_build_finds_it() {
    let own = "files opt/lib/libclang.so opt/lib/clang/20/include/stddef.h";
    for (layout, variables) in [
        ("files usr/lib/llvm-14/lib/libclang-14.so.1 usr/lib/llvm-14/lib/clang/14.0.6/include/stddef.h", ""),
        (FEDORAS_LIBCLANG, ""),
        ("files usr/lib64/llvm20/lib64/libclang.so usr/lib/clang/20/include/stddef.h", ""),
        ("files usr/lib/libclang.so usr/lib/clang/20/include/stddef.h", ""),
        ("files usr/lib64/libclang.so.13 usr/lib64/clang/19/include/stddef.h", ""),
        ("files usr/local/lib/libclang.so usr/local/lib/clang/20/include/stddef.h", ""),
        (own, "LIBCLANG_PATH=$PWD/opt/lib"),
        (own, "LIBCLANG_PATH=$PWD/opt/lib/libclang.so"),
        (own, "LD_LIBRARY_PATH=/nowhere:$PWD/opt/lib"),
        (&format!("{own}; program llvm-config 'echo $PWD/opt'"), ""),
    ] {
        let ran = System::with(layout).check(variables);
        assert_eq!(ran.code, Some(0), "{layout}: {ran}");
    }
    for layout in [
        own,
        "files usr/lib/libclang.so",
        "files usr/lib/libclang-cpp.so.20 usr/lib/clang/20/include/stddef.h",
    ] {
        System::with(layout).check("").exits(2).says(&["missing: libclang"]);
    }
    System::with(FEDORAS_LIBCLANG).check("LIBCLANG_PATH=/nowhere").exits(2).says(&["/nowhere", "unset"]);
}

#[test]
fn without_a_terminal_the_line_of_each_package_manager_is_printed_and_sudo_is_not_used() {
    let apt = "apt-get update && sudo apt-get install -y --no-install-recommends g++ libclang-dev";
    for (files, line) in [
        ("bin/apt-get", apt),
        ("bin/apt-get bin/dnf bin/pacman etc/debian_version", apt),
        ("bin/dnf bin/pacman etc/redhat-release", "dnf install -y gcc-c++ clang-devel"),
        ("bin/pacman", "pacman -S --needed --noconfirm gcc clang"),
        ("bin/zypper", "zypper --non-interactive install gcc-c++ clang-devel"),
    ] {
        let system = System::with(&format!("rm bin/g++; files {files}"));
        let ran = system.check("").exits(2);
        assert!(ran.stderr.ends_with(&format!("run: sudo {line}\n")), "{ran}");
        let for_tests = system.run("\"$PACKAGES\" test").exits(2);
        assert!(for_tests.stderr.contains(" bubblewrap podman runc chromium\n"), "{for_tests}");
        assert_eq!(system.calls(), "");
    }
}

fn without_ccache(more: &str) -> System {
    System::with(&format!(
        "{FEDORAS_LIBCLANG}; rm bin/ccache; program dnf 'echo dnf $* >>calls; cp bin/git bin/ccache'; {more}"
    ))
}

#[test]
fn on_a_terminal_sudo_is_used_only_after_a_yes() {
    let terminal = needs::require(needs::program("script"));
    for (answer, is_yes) in [("y", true), ("Yes", true), ("n", false), ("", false), ("why?", false)] {
        let system = without_ccache("");
        let ran = system
            .run(&format!("echo '{answer}' | {} -qec '\"$PACKAGES\" build' /dev/null", terminal.display()));
        assert!(ran.stdout.contains("[y/N]"), "{ran}");
        let expected = if is_yes { (Some(0), "sudo\nsudo\ndnf install -y ccache\n") } else { (Some(2), "") };
        assert_eq!((ran.code, &*system.calls()), expected, "{ran}");
    }
}

#[test]
fn root_installs_directly_and_hears_if_that_did_not_help() {
    let system = without_ccache("program id 'echo 0'");
    system.check("").ok();
    assert_eq!(system.calls(), "dnf install -y ccache\n");
    for (code, said) in
        [(0, "still missing after the installation: ccache"), (1, "could not install: ccache")]
    {
        let ran =
            without_ccache(&format!("program id 'echo 0'; program dnf 'exit {code}'")).check("").exits(2);
        assert!(ran.stderr.contains(said), "{ran}");
    }
}

#[test]
fn a_nodejs_that_is_too_old_for_the_page_is_named_before_it_is_used() {
    let page = |node: &str, verb: &str| {
        System::with(&format!("program node '{node}'")).run(&format!("\"${{PACKAGES%/*}}/page.sh\" {verb}"))
    };
    for version in ["v26.0.0", "v26.15.1", "v28.0.1"] {
        page(&format!("echo {version}"), "nodejs").ok();
    }
    for verb in ["nodejs", "build", "lint", "compare"] {
        for version in ["v18.20.4", "v22.12.0", "v25.9.0"] {
            page(&format!("echo {version}"), verb).exits(1).says(&[version, "26 or newer"]);
        }
        page("exit 127", verb).exits(1).says(&["has none"]);
    }
}

#[test]
fn a_lint_does_not_stop_a_build_but_fails_the_check_of_that_same_build() {
    needs::require_programs(&["clippy-driver"]);
    let dir = tempfile::tempdir().unwrap();
    let manifest =
        "[package]\nname = 'sample'\nedition = '2024'\n[lints.clippy]\ndbg_macro = 'deny'\n[workspace]\n";
    std::fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
    let build = |program: &Path| {
        let mut command = Command::new(program);
        command.args([
            env!("CARGO"),
            "build",
            "--offline",
            "--color=never",
            "--target-dir=target",
            "--lib",
            "--bins",
            "--tests",
        ]);
        run(command.env("RUSTC_WORKSPACE_WRAPPER", in_project("chaos/tools/lint-rustc.sh")).current_dir(&dir))
    };
    for (file, body, warning) in [
        ("lib.rs", "dbg!(1);", Some("dbg_macro")),
        ("lib.rs", "#[cfg(not(test))] let unused = 1;", Some("unused variable")),
        ("lib.rs", "", None),
        ("bin/stratavore.rs", "dbg!(1);", Some("dbg_macro")),
    ] {
        shell(dir.path(), &format!("mkdir -p src/bin; echo 'pub fn main() {{ {body} }}' >src/{file}"));
        build(Path::new("env")).ok();
        let checked = build(&in_project("chaos/tools/deny-warnings.sh"));
        assert!(!checked.stderr.contains("Compiling"), "{checked}");
        checked.exits(i32::from(warning.is_some())).says(warning.as_slice());
    }
}

#[test]
fn a_test_has_a_network_of_its_own() {
    needs::require(needs::namespaces());
    needs::require_programs(&["ip", "setpriv"]);
    // Unlike its namespace's link, a process's file of interfaces can be read from another user namespace.
    let inode = |pid: u32| shell(Path::new("/"), &format!("stat -c %i /proc/{pid}/net/dev"));
    assert_ne!(inode(std::process::id()), inode(std::os::unix::process::parent_id()));
}
