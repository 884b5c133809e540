//! Where the image of a container comes from, and what is said about one that cannot be used.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use serde_json::Value;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::text;
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::spawned::Spawned;

use super::{Farm, Seen, words};

const REGISTRY: &str = "127.0.0.2:5000";

fn start_registry(farm: &Farm, more: &str) -> Spawned {
    let settings = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{REGISTRY}'}}\n{more}",
        farm.path("registry").display()
    );
    fs::write(farm.path("registry.yml"), settings).unwrap();
    let registry = Spawned::start(
        "registry",
        farm.at_host("docker-registry").args(["serve", "../registry.yml"]),
        &farm.path("logs/registry"),
    );
    eventually_true("the registry", TIMEOUT, || {
        run(farm.at_host("curl").args(["-s", REGISTRY])).code == Some(0)
    });
    registry
}

#[track_caller]
fn cannot_start(farm: &Farm, flags: &str, said: &[&str]) {
    let (runner, logs) = farm.outcome(flags, "echo it runs");
    assert_eq!((&runner["exit"]["code"], logs.stdout.as_str()), (&125.into(), ""), "{logs}");
    logs.says(said).says(&["next: "]);
}

#[test]
fn an_image_is_pulled_with_progress_and_removed_when_unused_and_a_bad_one_is_explained() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[("STRATAVORE_AGENT__IMAGES_MAX", "0")]) else {
        return;
    };
    let mut registry = start_registry(&farm, "");
    let (local, published) = (farm.podman.import("small", "sh", ""), format!("{REGISTRY}/small:1"));
    let pushed = farm
        .network()
        .within("host-0", || run(&mut farm.podman.command(&["push", "-q", &local, &published])));
    pushed.ok();
    let (runner, logs) = farm.outcome(&format!("--image {published}"), "echo it runs");
    assert_eq!((&runner["exit"]["code"], logs.stdout.as_str()), (&0.into(), "it runs\n"), "{logs}");
    logs.says(&["pulling 127.0.0.2:5000/small:1", "copying blob", "there is no git"]);

    cannot_start(&farm, &format!("--image {REGISTRY}/missing:1"), &["does not exist"]);
    cannot_start(&farm, "--image 127.0.0.2:1/nobody", &["cannot be pulled"]);
    cannot_start(&farm, "--image oci-archive:/etc/passwd", &["not the name of an image"]);
    cannot_start(&farm, &format!("--image {}", farm.podman.import("no-shell", "ls", "")), &["has no shell"]);
    cannot_start(
        &farm,
        &format!("--image {}", farm.podman.import("other-libc", "sh", "*/ld-linux*")),
        &["lacks the c library"],
    );
    registry.kill9();
    fs::write(farm.path("users"), "").unwrap();
    let _registry = start_registry(&farm, "auth: {htpasswd: {realm: test, path: ../users}}\n");
    cannot_start(
        &farm,
        &format!("--image {REGISTRY}/private:1"),
        &["needs a login", "podman login 127.0.0.2:5000"],
    );
    farm.await_gone("sandbox-init");

    // The host agent tidies up when it connects.
    let markers = farm.disk(0).join("host-0/images");
    let has_image = || {
        fs::read_to_string(farm.disk(0).join("podman/graph/overlay-images/images.json"))
            .unwrap()
            .contains(&published)
    };
    assert!(has_image());
    farm.laptop(&format!("touch -d '1 hour ago' {}/*", markers.display()));
    stratavore_chaos::processes::signal(farm.agent_pid(0), rustix::process::Signal::KILL);
    eventually_true("the image to be removed", TIMEOUT, || {
        !has_image() && markers.read_dir().unwrap().count() == 0
    });
}

#[test]
fn x6_a_devcontainer_is_built_behind_the_proxy_and_gets_nothing_of_the_host() {
    let Some(farm) = Farm::start(1) else { return };
    let (web, base, root) =
        (farm.web_server(80), farm.podman.import_base(), farm.root().display().to_string());
    farm.cli(&words("projects set web --allow listed.test")).ok();
    cannot_start(&farm, "--isolation container", &["without a .devcontainer/devcontainer.json", "--image"]);
    fs::create_dir(farm.work().join(".devcontainer")).unwrap();
    let write =
        |name: &str, content: &str| fs::write(farm.work().join(".devcontainer").join(name), content).unwrap();
    write("devcontainer.json", "{\n\"image\": }");
    cannot_start(&farm, "--isolation container", &["devcontainer.json", "line 2"]);

    let config = r#"{ // the team's
      "build": {"dockerfile": "Dockerfile", "context": "..", "args": {"WORD": "built"},},
      "initializeCommand": "touch ROOT/ran", "mounts": ["source=ROOT,target=/host,type=bind"], "privileged": true,
      "remoteEnv": {"TOOLS": "${containerEnv:FROM_IMAGE}:${containerWorkspaceFolder}", "LEAK": "${localEnv:HOME}"},
      "features": {"example.invalid/tools/one:1": {}},
      "postCreateCommand": "echo created >/created",
    }"#;
    write("devcontainer.json", &config.replace("ROOT", &root));
    let steps = "ARG WORD\nENV FROM_IMAGE=image\nCOPY README /\nRUN curl -s listed.test/build >/fetched; echo $WORD >/word; curl -s --noproxy '*' 127.0.0.2/direct; true";
    write("Dockerfile", &format!("FROM {base}\n{steps}\n"));
    // The real one fetches features from the internet. This one builds as it would, with the runtime that it is given.
    let stand_in = farm.disk(0).join("bin/devcontainer");
    let script = r#"#!/bin/sh
cd "$7"; grep -q tools/one .devcontainer.json && ! grep -q initialize .devcontainer.json || exit 1
curl -s listed.test/download >/dev/null && ! grep -q private.test ~/.docker/config.json || exit 1
curl -s --noproxy '*' 127.0.0.2/direct; curl -s sneaky.test/direct
printf 'FROM %s\nRUN curl -s listed.test/feature >/feature\n' "$(sed 's/.*"image":"\([^"]*\)".*/\1/' .devcontainer.json)" >Dockerfile
exec "$5" buildx build -t "$3" ."#;
    fs::write(&stand_in, script).unwrap();
    fs::create_dir(farm.disk(0).join("home/.docker")).unwrap();
    let logins = r#"{"auths": {"private.test": {"auth": "bWFkZTp1cA=="}}}"#;
    fs::write(farm.disk(0).join("home/.docker/config.json"), logins).unwrap();
    fs::set_permissions(&stand_in, fs::Permissions::from_mode(0o755)).unwrap();

    let show = "cat /README /fetched /word /feature /created; echo $TOOLS $LEAK; ls /host 2>/dev/null; echo 'FROM elsewhere' >.devcontainer/Dockerfile";
    let (runner, logs) = farm.outcome("--name dev --isolation container", show);
    let expected = "first\nhello\nbuilt\nhello\ncreated\nimage:/workspace/web\n";
    assert_eq!(logs.stdout, expected, "{logs}");
    logs.says(&[
        "step 1/",
        "left out: initializecommand, privileged, the host's variable home, the mount at /host",
    ]);
    assert!(!web.lock().contains("/direct") && !farm.disk(0).join("ran").exists());

    // What was changed inside chooses no image.
    farm.await_session("dev", "closed", |session| session["closed"] == true);
    let again = text(&farm.cli(&words("resume dev -d -o json")).ok().items("RunnerList")[0], "id");
    assert_ne!(again, text(&runner, "id"));
    farm.ended(&again);
    let logs = eventually("its output", TIMEOUT, || {
        Some(farm.cli(&["logs", &again])).filter(|logs| logs.stdout == expected).ok_or("none")
    });
    logs.says(&["the one that the session began with"]);
}

#[test]
fn x6_a_repository_gets_neither_the_hosts_logins_nor_its_addresses_unless_the_registry_is_trusted() {
    // The operator has listed the address of `listed.test` and `other.test`, so they stand for public servers.
    let trusted = [("STRATAVORE_AGENT__TRUSTED_REGISTRIES", "other.test:5001, 127.0.0.3:5001")];
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &trusted) else { return };
    let (base, unlisted) = (farm.podman.import_base(), farm.web_server(5002));
    let requests = registry_that_wants_a_login(&farm);
    let servers =
        ["listed.test:5001", "other.test:5001", "127.0.0.3:5001", "127.0.0.1:5002", "sneaky.test:5002"];
    farm.podman.speak_http_with(&servers);
    let logins = servers.map(|server| format!(r#""{server}": {{"auth": "bWFkZTp1cA=="}}"#)).join(",");
    for file in ["home/.docker/config.json", "home/.config/containers/auth.json"] {
        let file = farm.disk(0).join(file);
        fs::create_dir_all(file.with_file_name("")).unwrap();
        fs::write(file, format!(r#"{{"auths": {{{logins}}}}}"#)).unwrap();
    }

    let hidden = |image: &str| format!("ARG A={image}\nFROM ${{A:+$A}}");
    for (image, dockerfile, said, logins) in [
        ("listed.test:5001/a", String::new(), "do not get this host's logins", Some(false)),
        ("", "FROM listed.test:5001/a".into(), "agent.trusted_registries", Some(false)),
        ("", format!("FROM {base}\nCOPY --from=listed.test:5001/a / /"), "cannot be built", Some(false)),
        ("other.test:5001/a", String::new(), "needs a login", Some(true)),
        ("", "FROM 127.0.0.3:5001/a".into(), "needs a login", Some(true)),
        ("127.0.0.1:5002/a", String::new(), "is not public", None),
        ("", "FROM sneaky.test:5002/a".into(), "is not public", None),
        ("", format!("FROM {base}\nADD http://127.0.0.1:5002/a /"), "is not public", None),
        ("", hidden("127.0.0.1:5002/a"), "cannot be built", None),
        ("", hidden("sneaky.test:5002/a"), "cannot be built", None),
    ] {
        let source = if image.is_empty() {
            r#""dockerFile": "Dockerfile""#.into()
        } else {
            format!(r#""image": "{image}""#)
        };
        fs::write(farm.work().join(".devcontainer.json"), format!("{{{source}}}")).unwrap();
        fs::write(farm.work().join("Dockerfile"), &dockerfile).unwrap();
        cannot_start(&farm, "--isolation container", &[said]);
        let seen = std::mem::take(&mut *requests.lock());
        let has_login = (!seen.is_empty()).then(|| seen.contains("bWFkZTp1cA=="));
        assert_eq!((has_login, unlisted.lock().as_str()), (logins, ""), "{image}{dockerfile}: {seen}");
    }
}

/// Launches a script in the project `other`, and returns what it prints and what is said about its start.
fn in_other_project(farm: &Farm, flags: &str, script: &str) -> Ran {
    let flags = format!("--from . --no-tty --isolation container {flags}");
    let id = text(&farm.launch("other", &words(flags.trim_end()), &["sh", "-c", script]), "id");
    farm.ended(&id);
    farm.cli(&["logs", &id]).ok()
}

fn describe_container(farm: &Farm, dockerfile: &str) {
    fs::write(farm.work().join(".devcontainer.json"), r#"{"dockerFile": "Dockerfile"}"#).unwrap();
    fs::write(farm.work().join("Dockerfile"), dockerfile).unwrap();
}

#[test]
fn x6_a_pulled_image_serves_only_the_projects_that_can_fetch_it() {
    let Some(farm) = Farm::start(1) else { return };
    farm.project("other");
    let mut registry = start_registry(&farm, "");
    let local = farm.podman.import("small", "sh", "");
    let [public, private, loaded] =
        ["public", "private", "loaded"].map(|name| format!("{REGISTRY}/{name}:1"));
    for (name, programs) in [(&public, "sh cat"), (&private, "sh ls")] {
        let image = farm.podman.import("pushed", programs, "");
        farm.network().within("host-0", || run(&mut farm.podman.command(&["push", "-q", &image, name]))).ok();
        run(&mut farm.podman.command(&["rmi", &image])).ok();
        assert_eq!(farm.outcome(&format!("--image {name}"), "echo it runs").1.stdout, "it runs\n");
    }
    run(&mut farm.podman.command(&["tag", &local, &loaded])).ok();
    let shared = in_other_project(&farm, &format!("--image {public}"), "echo it runs").says(&["pulling"]);
    assert_eq!(shared.stdout, "it runs\n");

    registry.kill9();
    fs::write(farm.path("users"), "").unwrap();
    let _registry = start_registry(&farm, "auth: {htpasswd: {realm: test, path: ../users}}\n");
    assert_eq!(farm.outcome(&format!("--image {private}"), "echo it runs").1.stdout, "it runs\n");
    for (image, is_served) in
        [(public.as_str(), true), (&local, true), ("small:1", true), (&private, false), (&loaded, false)]
    {
        fs::write(farm.work().join(".devcontainer.json"), format!(r#"{{"image": "{image}"}}"#)).unwrap();
        for flags in [format!("--image {image}"), String::new()] {
            let logs = in_other_project(&farm, &flags, "echo it runs");
            assert_eq!(logs.stdout == "it runs\n", is_served, "{image} {flags}: {logs}");
            logs.says(if is_served {
                &[]
            } else {
                &["serves only projects that can pull it", "trusted_registries"]
            });
        }
    }
    for dockerfile in [format!("FROM {private}"), format!("ARG A={private}\nFROM ${{A:+$A}}")] {
        describe_container(&farm, &dockerfile);
        in_other_project(&farm, "", "echo it runs").says(&["cannot be built"]);
    }
}

#[test]
fn x6_a_built_image_and_its_steps_serve_no_other_project() {
    let Some(farm) = Farm::start_with(SessionFarm::start, 1, &[("STRATAVORE_AGENT__IMAGES_MAX", "0")]) else {
        return;
    };
    farm.project("other");
    farm.podman.redirect_docker_hub("127.0.0.2:1");
    let base = farm.podman.import_base();
    describe_container(&farm, &format!("FROM {base}\nRUN cat /proc/sys/kernel/random/uuid >/built\n"));
    let [first, second] = [(); 2].map(|()| farm.outcome("--isolation container", "cat /built").1);
    assert!(first.stdout.len() > 30 && first.stdout == second.stdout, "{first}{second}");
    let store = farm.disk(0).join("podman/graph");
    let images: Vec<Value> =
        serde_json::from_slice(&fs::read(store.join("overlay-images/images.json")).unwrap()).unwrap();
    let [image] = &images[..] else { panic!("{images:?}") };
    let (name, id) = (image["names"][0].as_str().unwrap(), text(image, "id"));
    let own = in_other_project(&farm, "", "cat /built");
    assert!(own.stdout.len() > 30 && own.stdout != first.stdout, "{own}");

    in_other_project(&farm, &format!("--image {name}"), "cat /built").says(&["for another session"]);
    for typed in [name.trim_start_matches("localhost/"), &id[..12]] {
        let logs = in_other_project(&farm, &format!("--image {typed}"), "cat /built");
        assert_eq!(logs.says(&["pulling docker.io/", "cannot be pulled"]).stdout, "");
    }
    let seen = farm.path("podman");
    let other_store = format!("containers-storage:[overlay@{0}/graph+{0}/run]{name}", seen.display());
    for (dockerfile, said) in [
        (format!("FROM {name}"), "for another session"),
        (format!("ARG A={name}\nFROM ${{A:+$A}}"), "cannot be built"),
        (format!("FROM {base}\nCOPY --from={id} /built /"), "cannot be built"),
        (format!("FROM {other_store}"), "rejected by policy"),
    ] {
        describe_container(&farm, &dockerfile);
        let logs = in_other_project(&farm, "", "cat /built").says(&[said]);
        assert_eq!(logs.stdout, "", "{dockerfile}");
    }

    farm.await_gone("sandbox-init");
    farm.on_host(&format!("touch -d '1 hour ago' images/* {}/stratavore-*/*/*.json", store.display()));
    stratavore_chaos::processes::signal(farm.agent_pid(0), rustix::process::Signal::KILL);
    eventually_true("the projects' stores to be removed", TIMEOUT, || {
        store
            .read_dir()
            .unwrap()
            .flatten()
            .all(|entry| !entry.file_name().to_string_lossy().starts_with("stratavore-"))
    });
}

/// It listens on port 5001 of host-0, and accepts no login.
fn registry_that_wants_a_login(farm: &Farm) -> Seen {
    let listener = farm.network().within("host-0", || TcpListener::bind("0.0.0.0:5001")).unwrap();
    let seen = Seen::default();
    let log = Arc::clone(&seen);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // Another first byte begins TLS, which podman tries first.
            let mut first = [0];
            if stream.peek(&mut first).is_ok() && first[0].is_ascii_uppercase() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                log.lock().extend(lines.take_while(|line| !line.is_empty()));
            }
            let head = "401 Unauthorized\r\nWWW-Authenticate: Basic realm=test\r\nContent-Length: 0\r\nConnection: close";
            write!(stream, "HTTP/1.1 {head}\r\n\r\n").ok();
        }
    });
    seen
}

#[test]
fn under_roots_podman_an_images_user_owns_the_sessions_files_and_not_the_system() {
    let Some(farm) = Farm::start(1) else { return };
    let image = farm.podman.import_base();
    let describe = |user: &str| {
        fs::write(
            farm.work().join(".devcontainer.json"),
            format!(r#"{{"image": "{image}", "remoteUser": "{user}"}}"#),
        )
        .unwrap()
    };
    describe("1000:1000");
    let (_, logs) = farm.outcome(
        "--isolation container",
        "touch new ~/new; stat -c %u new README /usr; touch /usr/new || git status -s new",
    );
    assert_eq!(logs.stdout, "1000\n1000\n0\n?? new\n", "{logs}");
    describe("unknown");
    cannot_start(&farm, "--isolation container", &["cannot run as the user unknown", "remoteuser"]);
}
