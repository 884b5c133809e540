//! Tests the install script and the packages, which are made of the programs under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use sha2::{Digest, Sha256};
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::ran::run;
use stratavore_needs as needs;

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs a script of the project, which may take minutes.
#[track_caller]
fn script(name: &str, arguments: &[&Path]) {
    let status = Command::new(project().join(name)).args(arguments).env("COMPRESSION", "1").status().unwrap();
    assert!(status.success(), "{name}: {status}");
}

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        eprintln!("not tested: only root boots systems");
    }
    is_root
}

#[test]
fn the_install_script_installs_a_release_and_nothing_of_a_damaged_one() {
    let dir = tempfile::tempdir().unwrap();
    let (release, prefix) = (dir.path().join("a release"), dir.path().join("a prefix"));
    let name = format!("stratavore-1.2.3-{}-linux.tar.gz", std::env::consts::ARCH);
    let pack = "mkdir -p stratavore-1.2.3/bin 'a release'; cp /bin/true stratavore-1.2.3/bin/stratavore
        tar -czf \"a release/$0\" stratavore-1.2.3";
    run(Command::new("sh").args(["-ec", pack, &name]).current_dir(dir.path())).ok();
    let install = || {
        run(Command::new("sh").arg(project().join("deploy/package/install.sh")).arg(&release).arg(&prefix))
    };
    let sum =
        |bytes: &[u8]| format!("{}  {name}\r\n", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)));

    install().refused(1, &["cannot get sha256sums"]);
    fs::write(release.join("SHA256SUMS"), sum(b"").replace("linux", "macos")).unwrap();
    install().refused(1, &["no programs for linux"]);
    fs::write(release.join("SHA256SUMS"), sum(b"another")).unwrap();
    install().refused(1, &["does not match its checksum"]);
    assert_eq!(fs::read_dir(&prefix).unwrap().count(), 0);

    fs::write(release.join("SHA256SUMS"), sum(&fs::read(release.join(&name)).unwrap())).unwrap();
    for _ in 0..2 {
        install().ok();
        run(&mut Command::new(prefix.join("bin/stratavore"))).ok();
        assert_eq!(fs::read_dir(&prefix).unwrap().count(), 1);
    }
}

#[test]
fn the_scripts_of_installation_pass_shellcheck() {
    needs::require_programs(&["shellcheck"]);
    let check = "shellcheck -x deploy/package/*.sh deploy/isolation/*.sh deploy/container/*.sh deploy/helm/*.sh chaos/demos/install.sh chaos/systems.sh chaos/mirror.sh chaos/own-network.sh chaos/stacks/*.sh chaos/tools/*.sh .ci/run";
    run(Command::new("sh").args(["-c", check]).current_dir(project())).ok();
}

#[test]
fn actionlint_accepts_the_workflows() {
    let workflows =
        fs::read_dir(project().join(".github/workflows")).unwrap().map(|entry| entry.unwrap().path());
    run(Command::new(needs::require(needs::program("actionlint"))).args(workflows)).ok();
}

mod long {
    use super::*;

    #[test]
    fn the_deb_is_installed_upgraded_and_removed() {
        if is_root() {
            script("deploy/package/check.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn a_fleet_of_deb_rpm_and_cloud_machines_is_upgraded_from_a_web_server() {
        if is_root() {
            script("deploy/package/check-fleet.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn the_operators_pages_work_under_the_shipped_units() {
        if is_root() {
            script("deploy/package/check-manual.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn five_systems_are_installed_and_upgraded_under_a_session() {
        if !is_root() {
            return;
        }
        let (release, programs) = (tempfile::tempdir().unwrap(), Binaries::directory());
        let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
        let version = Path::new(env!("CARGO_PKG_VERSION"));
        script("deploy/package/pack.sh", &[release.path(), version, Path::new(&target), &programs]);
        let claude = stratavore_stub::programs().join("claude");
        script("chaos/demos/install.sh", &[release.path(), &programs.join("stratavore-stub"), &claude]);
    }

    #[test]
    fn the_compose_file_forms_a_cluster() {
        if is_root() {
            script("deploy/container/check.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn hosts_under_docker_run_sandboxes() {
        if is_root() {
            script("deploy/container/check-docker.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn an_api_server_accepts_the_helm_chart() {
        if is_root() {
            script("deploy/helm/check.sh", &[&Binaries::directory()]);
        }
    }

    #[test]
    fn sessions_on_real_pods_survive_a_deleted_leader_and_a_helm_upgrade() {
        if is_root() {
            script("deploy/helm/check-pods.sh", &[&Binaries::directory()]);
        }
    }
}
