//! Containers follow the devcontainer specification, with a real image, the official command line and Compose.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::sessions::TIMEOUT;

use super::docker::{assert_outputs, idle, start};
use super::{Farm, Toolset, assert_outcome, words};

fn restart(farm: &Farm, name: &str) {
    farm.rest(name);
    farm.cli(&["resume", name, "--detach"]).ok();
    assert_outcome(farm, name, &[], "");
}

#[test]
fn a_session_has_the_images_user_home_profile_and_metadata_and_keeps_what_it_installs() {
    let Some(farm) = Farm::start(Toolset::Docker, "compose", "apt") else { return };
    farm.write(".devcontainer/Dockerfile", r#"FROM localhost/docker:1
RUN mkdir -p ~/.local/bin && cp /bin/echo ~/.local/bin/mine && echo 'echo noise; export FROM_PROFILE=yes' >>~/.bashrc
USER root
RUN usermod -aG postgres dev
LABEL devcontainer.metadata='[{"remoteUser": "dev", "containerEnv": {"A": "image", "B": "image"}, "postCreateCommand": "echo image >>~/order"}]'
"#);
    farm.write(".devcontainer/a/devcontainer.json", r#"{"image": "listed.test/none:1"}"#);
    farm.write(".devcontainer/b/devcontainer.json", r#"{
      "build": {"dockerfile": "../Dockerfile"}, "workspaceFolder": "/usr/src/app", "containerEnv": {"B": "file"},
      "remoteEnv": {"PATH": "${containerEnv:PATH}:${containerWorkspaceFolder}/bin"}, "mounts": ["source=cache,target=/cache,type=volume"],
      "postCreateCommand": "mine $(whoami) in $PWD >>~/order; echo 'export FROM_SETUP=yes' >>~/.bashrc; sudo touch /etc/built",
    }"#);
    farm.write(".stratavore.yaml", "workspace:\n  devcontainer: .devcontainer/b\n");
    for name in ["cold", "warm"] {
        let output = idle(&farm, name, "--isolation container");
        assert!(
            !output.contains("left out") && output.contains("setting up") == (name == "cold"),
            "{output}"
        );
        assert_outputs(
            &farm,
            name,
            &[
                (
                    "echo $(id -Gn) $USER $HOME $SHELL $(pwd)",
                    "dev postgres dev /home/dev /bin/bash /usr/src/app",
                ),
                ("mine $FROM_PROFILE $FROM_SETUP $A $B ${PATH##*:/usr/src/}", "yes yes image file app/bin"),
                ("cat ~/order; ls /etc/built", "image\ndev in /usr/src/app\n/etc/built"),
                ("bash -lc 'echo $PATH'", "/opt/tools/bin"),
                ("touch /cache/a && ln README ~/linked && git status && sudo whoami", "clean\nroot"),
            ],
        );
    }
    farm.beside(
        "warm",
        "sudo apt-get update; sudo apt-get install -y tiny; echo note >~/note; rm ~/.bash_logout",
    );
    restart(&farm, "warm");
    assert_outputs(
        &farm,
        "warm",
        &[("test ! -e ~/.bash_logout && echo $(twice 21) $(cat ~/note)", "42 note")],
    );
    assert_outputs(&farm, "cold", &[("twice 21", "not found")]);

    farm.beside("warm", "sudo touch /etc/before-kill");
    farm.cli(&words("kill warm --force")).ok();
    farm.await_session("warm", "closed", |session| session["closed"] == true);
    farm.beside("warm", "sudo touch /etc/resting");
    assert_outputs(&farm, "warm", &[("ls /etc/before-kill /etc/resting && twice 21", "\n42")]);
    farm.cli(&words("sessions delete warm --yes")).ok();
    let images = farm.disk(0).join("home/tester/.local/share/containers/storage/overlay-images/images.json");
    eventually_true("its image to go", TIMEOUT, || {
        !std::fs::read_to_string(&images).unwrap().contains(":kept")
    });
}

#[test]
fn features_come_from_a_registry_and_from_the_repository() {
    let Some(farm) = start() else { return };
    farm.write(
        ".devcontainer/own/devcontainer-feature.json",
        r#"{"id": "own", "version": "1.0.0", "installsAfter": ["listed.test/features/tiny"]}"#,
    );
    farm.write(".devcontainer/own/install.sh", "#!/bin/sh\ntwice 21 >/etc/own\n");
    farm.write(".devcontainer/devcontainer.json", r#"{
      "image": "localhost/docker:1", "postCreateCommand": "echo file >>~/order", "containerUser": "root", "remoteUser": "dev",
      "features": {"./own": {}, "listed.test/features/tiny:1": {"word": "hello"}, "listed.test/features/docker-in-docker:2": {}}
    }"#);
    let output = idle(&farm, "a", "--isolation container");
    assert!(output.contains("left out: privileged\n"), "{output}");
    assert_outputs(
        &farm,
        "a",
        &[
            (
                "echo $TINY; cat /etc/tiny /etc/own ~/order; stat -c %U /run/entered",
                "set\nhello for dev\n42\nfeature\nfile\nroot",
            ),
            ("cd /workspaces/web; git worktree add -q ../side; cd ../side; pwd", "/workspaces/side"),
            ("docker run --rm -v /workspaces/web:/w $box cat /w/README", "first"),
        ],
    );
    assert!(
        !idle(&farm, "b", "--isolation container").contains("setting up"),
        "the environment is not used again"
    );
}

#[test]
fn the_other_services_of_a_compose_devcontainer_run_under_their_names() {
    let Some(farm) = start() else { return };
    farm.write(".devcontainer/Dockerfile", "FROM localhost/docker:1\nARG WORD\nENV WORD=$WORD\n");
    farm.write(".env", "WORD=built\n");
    farm.write(
        ".devcontainer/more.yaml",
        r#"services:
  app:
    build: {context: .devcontainer, args: {WORD: "${WORD}"}}
    volumes: [".:/usr/src/app", "./README:/etc/motd", "~/.ssh:/home/dev/.ssh"]
    environment: {PGHOST: db, PGUSER: postgres, PRICE: "$$5"}
    command: sleep infinity
    cap_add: [SYS_ADMIN]
    depends_on: [db]
  files: {image: "listed.test/box:1", init: true, command: httpd -fh /w, volumes: [".:/w"], depends_on: [app], ulimits: {memlock: -1}}
  near: {image: "listed.test/box:1", init: true, command: httpd -fp 81 -h /etc, network_mode: "service:app"}
"#,
    );
    farm.write(".devcontainer/devcontainer.json", r#"{
      "dockerComposeFile": ["../compose.yaml", "more.yaml"], "service": "app", "workspaceFolder": "/usr/src/app",
      "postCreateCommand": "psql -c 'create table seeded as select 42'", "postStartCommand": "psql -Atc 'table seeded' >/tmp/started"
    }"#);
    for name in ["cold", "warm"] {
        let output = idle(&farm, name, "--isolation container");
        assert!(
            output.contains("left out: cap_add of the service app, the mount at /home/dev/.ssh, ulimits of the service files\n")
                && !output.contains("not ready"),
            "{output}"
        );
        let fetch = |url: &str| {
            format!("/usr/lib/apt/apt-helper download-file {url} /tmp/got; cat /tmp/got; rm /tmp/got")
        };
        assert_outputs(
            &farm,
            name,
            &[
                ("echo $WORD $PRICE $(pwd) $(cat /tmp/started)", "built $5 /usr/src/app 42"),
                ("cat /etc/motd; docker run --rm -v $PWD:/w $box cat /w/README", "first\nfirst"),
                (&fetch("http://files/README"), "first"),
                (&fetch("http://localhost:81/hosts"), " db"),
                ("docker exec devcontainer-files-1 wget -qO- app:81/hosts", " db"),
            ],
        );
        farm.rest(name);
    }
    farm.cli(&words("projects set web --disallow @docker --network none")).ok();
    assert!(idle(&farm, "alone", "--isolation container").contains("lacks its other services"));

    farm.laptop(&format!("echo LEAK=of-the-host >{}/home/tester/private.env", farm.disk(0).display()));
    farm.write(
        ".devcontainer/more.yaml",
        "services: {app: {image: 'localhost/docker:1', env_file: /home/tester/private.env}}\n",
    );
    super::launch(&farm, "greedy", "--isolation container", "true");
    farm.await_session("greedy", "refused", |session| session.to_string().contains("private.env not found"));
}
