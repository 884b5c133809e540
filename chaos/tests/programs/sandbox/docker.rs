//! Who gets a Docker engine, and that it ends with its runner. The hosts here are root; `stacks/docker.rs` has an ordinary user's.

use std::fs;

use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::SessionFarm;

use super::{Farm, add_host, words};
use crate::stacks::Toolset;

/// Makes an image with busybox.
pub(super) const IMPORT: &str = "docker import box.tar box";

impl Farm {
    /// Adds a host that offers Docker, and puts what [`IMPORT`] needs on the laptop.
    pub(super) fn add_docker_host(&mut self) {
        let disk = self.disk(self.agents.len());
        self.laptop(&format!(
            "cp $(find {} -name data -size +100k -size -5M) box.tar; mkdir -p {1}/bin {1}/etc; ln -s {2}/* {1}/bin",
            Toolset::Docker.path("server").display(),
            disk.display(),
            Toolset::Docker.path("tools/bin").display(),
        ));
        for name in ["etc/subuid", "etc/subgid"] {
            fs::write(disk.join(name), "root:1900000:65536\n").unwrap();
        }
        self.farm.environment.push(("STRATAVORE_AGENT__SANDBOX_DOCKER".into(), "true".into()));
        add_host(&mut self.farm);
    }
}

#[test]
fn x8_an_engine_needs_the_host_and_the_project_and_ends_at_a_fence() {
    let Some(mut farm) = Farm::start_with(SessionFarm::with_real_agents, 1, &[]) else { return };
    farm.cli(&words("projects set web --allow @docker")).ok();
    let waiting = text(&farm.launch("web", &words("--from . --isolation sandbox"), &["docker", "ps"]), "id");
    farm.assert_prints(&format!("explain {waiting}"), &["offers no Docker beside a sandbox"]);
    assert!(farm.cli(&["doctor"]).stdout.contains("/stratavore hosts setup --docker` there"));
    farm.add_docker_host();
    assert_eq!(farm.ended(&waiting)["exit"]["code"], 0, "{}", farm.cli(&["logs", &waiting]));

    let hog =
        format!("{IMPORT}; docker run box sh -c 'head -c 900000000 /dev/zero | tail' && echo unlimited");
    let (runner, logs) = farm.outcome("--isolation sandbox --memory 500M", &hog);
    assert_eq!(runner["exit"]["reason"], "oom", "{runner} {logs}");

    let name = farm.chat(&words("--isolation sandbox --hold 15s"));
    farm.turn(&name, &format!("run: {IMPORT}; docker run -d --privileged --restart always box sleep 504"));
    assert!(farm.request_with("sleep 504").contains("you have a rootless engine"));
    assert!(farm.beside(&name, "docker ps").contains("sleep 504"));

    farm.cli(&words("projects set web --disallow @docker")).ok();
    farm.laptop("echo 'workspace: {services: compose.yaml}' >.stratavore.yaml");
    assert!(
        farm.started("without", "web --from . --isolation sandbox --host host-1").contains("--allow @docker")
    );
    farm.beside("without", "test ! -e /var/run/docker.sock");

    farm.cut_host(1);
    farm.await_gone("504");
    farm.await_gone("docker-init");
}
