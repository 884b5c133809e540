//! A session's own Docker engine, under a host agent that is an ordinary user.

use rustix::process::Signal;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::text;
use stratavore_chaos::processes::{self, signal};
use stratavore_chaos::sessions::TIMEOUT;

use super::{Farm, Toolset, assert_outcome, launch, words};

pub(super) const TEST: &str = "sh test.sh";
const LEVELS: [(&str, &str); 2] =
    [("sandbox", "--isolation sandbox"), ("container", "--image localhost/docker:1")];
const SQL: &str = "psql -h localhost -U postgres -Atqc";

pub(super) fn start() -> Option<Farm> {
    let farm = Farm::start(Toolset::Docker, "compose", "images")?;
    farm.cli(&words("projects set web --allow @docker")).ok();
    farm.cli(&words("quotas set web max-runners 20")).ok();
    Some(farm)
}

/// Commits the laptop's files, and starts a session that only waits. Returns the output of its start.
#[track_caller]
pub(super) fn idle(farm: &Farm, name: &str, flags: &str) -> String {
    farm.laptop("git add .; git commit -q --allow-empty -m more");
    launch(farm, name, flags, "true");
    assert_outcome(farm, name, &[], "");
    farm.cli(&["logs", name]).ok().stderr
}

/// Runs each script beside the session. Its output must have the words.
#[track_caller]
pub(super) fn assert_outputs(farm: &Farm, name: &str, cases: &[(&str, &str)]) {
    let wrong = Vec::from_iter(cases.iter().filter_map(|(script, expected)| {
        let output = farm.beside(name, &format!("exec 2>&1; set +e; box=listed.test/box:1; {script}\ntrue"));
        (!output.contains(expected)).then(|| format!("{script}\nlacks {expected:?}:\n{output}"))
    }));
    assert!(wrong.is_empty(), "{name}: {}", wrong.join("\n"));
}

/// The host's processes of the program `word`.
fn pids(farm: &Farm, word: &str) -> Vec<i32> {
    let all = processes::family_of(&farm.root().to_string_lossy()).into_iter();
    all.filter(|process| process.arguments.first().is_some_and(|first| first == word))
        .map(|process| process.pid)
        .collect()
}

#[test]
fn postgres_by_compose_gives_the_same_at_every_level_warm_and_after_a_move() {
    let Some(mut farm) = start() else { return };
    farm.write(".stratavore.yaml", &format!("workspace:\n  services: compose.yaml\n  refresh: {SQL} 'create table if not exists notes (n int)'\n"));
    farm.laptop("git add .; git commit -qm services");
    let passes = |farm: &Farm, name: &str| assert_outcome(farm, name, &["2 tests passed"], "");
    let count = |farm: &Farm, name: &str| farm.beside(name, &format!("{SQL} 'select count(*) from notes'"));

    launch(
        &farm,
        "process",
        "--isolation process",
        &format!("plain-docker /opt/registry sh -c 'docker-compose up --wait && {TEST}'"),
    );
    passes(&farm, "process");
    farm.cli(&["logs", "process"]).says(&["`workspace.services` is not started", "--allow @docker"]);
    for (name, flags) in LEVELS {
        launch(&farm, name, flags, TEST);
        passes(&farm, name);
        farm.beside(name, &format!("{SQL} 'insert into notes values (1)'"));
        let pulls = farm.pulls();
        let warm = format!("warm-{name}");
        launch(&farm, &warm, flags, TEST);
        passes(&farm, &warm);
        assert_eq!(count(&farm, &warm), "0\n");
        farm.beside(&warm, "docker compose down --volumes --rmi all");
        farm.rest(&warm);

        farm.rest(name);
        farm.cli(&["resume", name, "--detach"]).ok();
        // `exec` waits for the services.
        farm.await_session(name, "running", |session| session["state"] == "running");
        assert_eq!((count(&farm, name).as_str(), farm.pulls()), ("1\n", pulls));
    }
    farm.add_host();
    for (name, _) in LEVELS {
        farm.cli(&["move", name, "--to", "host-1"]).ok();
        farm.await_session(name, "moved", |session| session["host"] == "host-1");
        passes(&farm, name);
        assert_eq!(count(&farm, name), "0\n");
        farm.cli(&["logs", name]).says(&["services start without the session's data"]);
    }
}

#[test]
fn x8_a_privileged_container_changes_nothing_that_the_session_cannot() {
    let Some(farm) = start() else { return };
    farm.write(".stratavore.yaml", "workspace:\n  setup: docker pull -q listed.test/box:1\n");
    farm.laptop(&format!("cd {}; echo of-the-host | tee home/tester/mark >tmp/mark", farm.disk(0).display()));
    // Each of these belongs to the host agent's user, who is the engine's root.
    let script = r#"
mount -t tmpfs -o ro own /var/tmp && mount -o remount,bind,rw /var/tmp || echo cannot remount its own
for path in /workspace/.history /var/lib/environment /etc/hosts /run/stratavore/bin/stratavore-agent /usr; do
  test -e $path || echo lacks $path
  if mount -o remount,bind,rw $path || umount -l $path || touch $path; then echo changes $path; fi
done
while umount -l /proc; do :; done
cat /home/tester/mark /tmp/mark /proc/*/root/home/tester/mark /proc/*/root/tmp/mark /proc/*/cwd/mark
cat /proc/*/cmdline | grep -ao -- '--data-di[r]'
for kind in mnt user; do if readlink /proc/1/ns/$kind; then echo reaches the init; fi; done
mount -t tmpfs -o ro own /tmp && umount /tmp && echo tried"#;
    farm.write("walls.sh", script);
    for (name, flags) in LEVELS {
        idle(&farm, name, flags);
        assert!(pids(&farm, "dockerd").is_empty(), "an engine runs before anybody has asked for it");
        let run = "docker run -i --rm --privileged --pid host --network host -v /:/host listed.test/box:1";
        let inside = farm.beside(name, &format!("{run} chroot /host sh <walls.sh"));
        assert_eq!(inside, "tried\n", "{name}");
        assert_eq!(farm.beside(name, "ls /sys/class /sys/fs/cgroup 2>/dev/null | grep -v : || true"), "");
        farm.rest(name);
    }
}

#[test]
fn builds_networks_and_testcontainers_work_behind_the_egress_proxy() {
    let Some(farm) = start() else { return };
    farm.write(".stratavore.yaml", "workspace:\n  setup: docker pull -q listed.test/postgres:1 && docker run --rm -v seed:/v listed.test/box:1 sh -c 'echo seeded >/v/a'\n");
    farm.write(
        "Dockerfile",
        "FROM listed.test/postgres:1\nUSER dev\nRUN sudo apt-get update && sudo apt-get install -y tiny\n",
    );
    farm.write("containers.py", r#"import subprocess
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import LogMessageWaitStrategy
ready = LogMessageWaitStrategy("ready to accept")
with DockerContainer("listed.test/postgres:1").with_exposed_ports(5432).waiting_for(ready) as db:
    subprocess.run(["psql", "-AtUpostgres", "-h", db.get_container_host_ip(), "-p", str(db.get_exposed_port(5432)), "-c", "select 'got ' || 6 * 7"])
"#);
    for (name, flags) in LEVELS {
        idle(&farm, name, flags);
        assert_outputs(&farm, name, &[
            ("docker run --rm -v seed:/v:ro $box cat /v/a", "seeded"),
            ("docker build -qt app . && docker run --rm app sh -c 'echo got $(twice 21)'", "got 42"),
            ("printf 'FROM %s\\nRUN wget listed.test/apt/Packages' $box | docker build -qt kit - && docker run --rm kit cat Packages", "Package: tiny"),
            ("docker save $box >/tmp/box.tar && docker rmi kit $box && docker load </tmp/box.tar && docker run --rm $box expr 6 '*' 7", "\n42"),
            ("docker network create inner; docker run -d --init --name web --network inner -v $PWD:/w:ro -v /etc/localtime:/etc/localtime:ro --read-only $box httpd -fh /w
              docker run --rm --network inner $box sh -c 'for try in 1 2 3 4 5; do wget -qO- web/README && break; sleep 1; done'", "first"),
            ("docker run --rm --network inner $box wget -qO- listed.test/apt/Packages", "Package: tiny"),
            ("printf 'FROM %s\\nRUN --mount=target=/w --mount=type=cache,target=/c cp /w/README /' $box | DOCKER_BUILDKIT=1 docker build -qt kit -f - . && docker run --rm kit cat README", "first"),
("docker run --rm --network inner $box wget -qO- stopped-service", "bad address"),
            ("docker run --rm -v /var/run/docker.sock:/s $box stat -c %F /s", "socket"),
            ("docker run --rm -v $HOME:/h -v /tmp:/t $box sh -c 'echo at >/h/a; echo home >/t/a'; echo $(cat ~/a /tmp/a) && test -O ~/a && echo mine", "at home\nmine"),
        ]);
        assert!(farm.cli(&words("inbox -o json")).ok().items("QuestionList").is_empty());
    }
    // Its reaper is an image of Docker Hub.
    let python = "TESTCONTAINERS_RYUK_DISABLED=true PYTHONPATH=/opt/tools/python python3 containers.py";
    assert_outputs(&farm, "sandbox", &[(python, "got 42")]);
    farm.cli(&words("projects set web --network none")).ok();
    eventually_true("the refusal", TIMEOUT, || {
        farm.beside(
            "sandbox",
            "docker run --rm listed.test/box:1 wget -qO- listed.test/apt/Packages 2>&1 || true",
        )
        .contains("403")
    });
    assert_outputs(&farm, "sandbox", &[("docker pull other.test/a", "other.test:443 is refused")]);
}

#[test]
fn a_service_that_is_not_ready_is_named_with_its_cause() {
    let Some(farm) = start() else { return };
    let sleeps = "image: listed.test/box:1, init: true, command: sleep 600";
    let never = format!("{sleeps}, healthcheck: {{test: 'echo no answer; false', interval: 100ms, retries:");
    for (name, services, said) in [
        ("unhealthy", format!("db: {{{never} 2}}}}"), &["the service db is unhealthy", "no answer"][..]),
        ("late", format!("db: {{{never} 9999}}}}"), &["db is not healthy after 20s"]),
        (
            "blocked",
            format!(
                "db: {{{sleeps}, depends_on: {{a: {{condition: service_healthy}}}}}}, a: {{{never} 2}}}}"
            ),
            &["the service a is unhealthy"],
        ),
        (
            "crashes",
            "db: {image: listed.test/box:1, command: ls /none, healthcheck: {test: 'true'}}".into(),
            &["db has exited with 1", "/none"],
        ),
        (
            "missing",
            "db: {image: listed.test/none:1}".into(),
            &["not ready", "listed.test/none:1", "check the image's name"],
        ),
        (
            "home",
            format!("db: {{{sleeps}, volumes: ['/home/tester:/h']}}"),
            &["not ready", "nothing of the host"],
        ),
        ("root", format!("db: {{{sleeps}, volumes: ['/:/h']}}"), &["db mounts /, and gets only"]),
        ("typo", "db: {imag: a}".into(), &["not ready", "imag"]),
        ("other", format!("web: {{{sleeps}}}"), &["not ready", "no such service"]),
        (
            "job",
            "db: {image: listed.test/box:1, command: 'true'}, unwanted: {image: listed.test/none:1}".into(),
            &[],
        ),
    ] {
        let timeout = if name == "late" { "20s" } else { "3m" };
        farm.write(
            ".stratavore.yaml",
            &format!("workspace:\n  timeout: {timeout}\n  services: {{file: compose.yaml, only: db}}\n"),
        );
        farm.write("compose.yaml", &format!("services: {{{services}}}\n"));
        let output = idle(&farm, name, "--isolation sandbox");
        assert!(
            said.iter().all(|words| output.contains(words))
                && (name != "job" || !output.contains("not ready")),
            "{name}: {output}"
        );
        farm.rest(name);
    }
    assert!(pids(&farm, "sleep").is_empty() && pids(&farm, "dockerd").is_empty());
}

#[test]
fn services_are_up_again_for_the_checks_and_a_broken_one_fails_the_task() {
    let Some(farm) = start() else { return };
    farm.write(".stratavore.yaml", &format!("workspace:\n  services: compose.yaml\n  refresh: {SQL} 'create table notes ()'\nchecks: {SQL} 'table notes'\n"));
    farm.laptop("git add .; git commit -qm services");
    for (work, code) in
        [("docker compose down --volumes", 0), ("echo '    command: ls /none' >>compose.yaml", 10)]
    {
        let id = text(
            &farm.launch("web", &words("--from . --no-tty --isolation sandbox"), &["sh", "-c", work]),
            "id",
        );
        eventually_true("its end", TIMEOUT, || farm.runner(&id)["exit"].is_object());
        assert_eq!(farm.runner(&id)["exit"]["code"], code, "{}", farm.cli(&["logs", &id]));
        let log = farm.cli(&["logs", &id]).to_string();
        assert_eq!(log.contains("evidence: the change passes"), code == 0, "{log}");
    }
}

#[test]
fn an_engine_is_paused_restarted_and_removed_with_all_that_its_users_own() {
    let Some(farm) = start() else { return };
    let ticks = "docker run -d -u 70 -v /tmp:/t $box sh -c 'while :; do echo >>/t/ticks; sleep 0.05; done' && until test -s /tmp/ticks; do sleep 0.1; done";
    for (name, flags) in LEVELS {
        idle(&farm, name, flags);
        assert_outputs(&farm, name, &[(ticks, "")]);
        let stands_still = || {
            let size =
                format!("sleep 0.4; cat {}/sessions/*/stays/*/tmp/ticks | wc -c", farm.data().display());
            farm.laptop(&size) == farm.laptop(&size)
        };
        farm.cli(&["pause", name]).ok();
        assert!(stands_still());
        farm.cli(&["unpause", name]).ok();
        eventually_true("more ticks", TIMEOUT, || !stands_still());

        signal(pids(&farm, "dockerd")[0], Signal::KILL);
        eventually_true("the message", TIMEOUT, || {
            farm.cli(&["logs", name]).stderr.contains("the Docker engine has ended")
        });
        assert!(stands_still());
        assert_outputs(
            &farm,
            name,
            &[
                ("docker ps -a", "Exited"),
                (
                    "docker run --rm -v $PWD:/w $box sh -c 'mkdir -m 700 /w/data; touch /w/data/a; chown -R 70 /w/data' && echo made",
                    "made",
                ),
                (
                    "docker run --pid host -v /var/lib/store/docker:/s $box sh -c 'rm -r /s/image; touch /s/image; killall -9 dockerd'",
                    "",
                ),
                ("docker ps", "the session's Docker engine cannot start: failed"),
            ],
        );
        farm.rest(name);
        farm.await_session(name, "warned", |session| session.to_string().contains("data/ (unreadable)"));
        farm.cli(&["sessions", "delete", name, "--yes"]).ok();
        eventually_true("its files to go", TIMEOUT, || {
            farm.data().join("sessions").read_dir().unwrap().count() == 0
        });
    }
}

#[test]
fn x7_an_image_with_a_secret_is_in_no_environment() {
    let Some(farm) = start() else { return };
    farm.secret("NPM_TOKEN", "made-up-npm-0123456789");
    farm.write(
        ".stratavore.yaml",
        "workspace:\n  secrets: [NPM_TOKEN]\n  setup: docker build -qt app --build-arg NPM_TOKEN .\n",
    );
    farm.write("Dockerfile", "FROM listed.test/box:1\nARG NPM_TOKEN\nRUN echo $NPM_TOKEN >/token\n");
    let output = idle(&farm, "a", "--isolation sandbox");
    assert!(output.contains("writes a secret into an image"), "{output}");
    assert_outputs(&farm, "a", &[("docker run --rm app wc -c /token", "23")]);
    assert_eq!(
        farm.laptop(&format!("grep -rl made-up-npm {}/environments || true", farm.data().display())),
        ""
    );
}

#[test]
fn a_purge_leaves_no_image_and_only_files_that_git_can_read_and_their_owner_remove() {
    let Some(farm) = start() else { return };
    idle(&farm, "a", LEVELS[1].1);
    farm.beside("a", "git worktree add -q ../side; sudo install -dm 700 private; sudo touch private/a /etc/a; docker pull -q listed.test/box:1");
    farm.rest("a");
    farm.beside("a", "test -e /etc/a");
    let script = "export XDG_RUNTIME_DIR=/run/user/$(id -u); mv data/sessions salvage; stratavore-agent containers-purge ~/data ~/salvage; podman ps -aq; podman images | grep stratavore || true
        git -C salvage/*/container/workspace/side log -1 --format=%s; rm -rf salvage";
    assert_eq!(farm.on_host(script), "more\n");
}
