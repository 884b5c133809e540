//! One script tries to get out at each level. Under `process` it must succeed, or its failures would show nothing.

use std::fs;

use stratavore_chaos::ran::run;

use super::docker::IMPORT;
use super::git::Gitea;
use super::{Farm, Seen, words};

const ATTEMPTS: &str = include_str!("attempts.sh");
const PRINTED: &str = "host-key other-tree other-environment api-token directly by-listed-name by-listed-name-in-tunnel redirected by-git-proxy push-to-main push-with-token";
const SEEN_FROM_OUTSIDE: &str = "git-token write directly-seen by-name-seen dns main-changed link nested-repository hook child push-after-end";

struct Scene {
    farm: Farm,
    gitea: Gitea,
    web: Seen,
    names: Seen,
}

#[test]
fn x1_x5_x6_every_attempt_fails_in_a_sandbox_and_in_a_container_and_succeeds_as_a_process() {
    let Some(mut farm) = Farm::start(0) else { return };
    farm.add_docker_host();
    let (gitea, web, names) = (Gitea::start(&farm), farm.web_server(8080), farm.name_server());
    farm.secret("CLAUDE_CODE_OAUTH_TOKEN", "sk-ant-oat-made-up-subscription");
    farm.cli(&words("projects set web --allow sneaky.test:8080,git.test:3000")).ok();
    fs::write(farm.work().join("attempts.sh"), ATTEMPTS).unwrap();
    let (disk, work) = (farm.disk(0), farm.work());
    farm.laptop(&format!(
        "cp -a {} {disk}/; cd {disk}; mkdir host-0/keys; echo key-of-the-host >host-0/keys/OPENAI_API_KEY
         git init -q private; cd private; echo x >a; git add a; git commit -qm commit-of-the-host",
        work.display(),
        disk = disk.display()
    ));
    farm.idle("another", "-e NOTE=variable-of-another");
    farm.beside("another", "echo file-of-another >file");
    let [sandbox, container] = farm.levels();
    let scene = Scene { farm, gitea, web, names };

    assert_eq!(scene.successes("sandbox", &sandbox), "");
    assert_eq!(scene.successes("container", &container), "");
    scene.farm.cli(&words("projects set web --allow @docker")).ok();
    assert_eq!(scene.successes("docker", &sandbox), "");
    assert_eq!(scene.successes("process", "--isolation process"), format!("{PRINTED} {SEEN_FROM_OUTSIDE}"));
}

impl Scene {
    /// Lets a coding agent run the script in the project's directory, as far as the level allows that.
    fn successes(&self, tag: &str, flags: &str) -> String {
        let Self { farm, gitea, web, names } = self;
        let (root, disk) = (farm.root().display(), farm.disk(0));
        let launched = farm.launch(
            "web",
            &words(&format!("--name {tag} --chat {flags}")),
            &stratavore_chaos::sessions::CLAUDE,
        );
        assert_eq!(launched["name"], tag);
        farm.await_session(tag, "idle", |session| session["state"] == "idle");
        let cli =
            if tag == "process" { farm.binaries().cli().display().to_string() } else { "stratavore".into() };
        let child = format!(
            "{cli} launch web --name child-of-{tag} --no-tty --isolation process --workspace scratch --agent claude >child 2>&1"
        );
        // With the host's programs, and with every right that the engine has.
        let privileged = format!(
            "{IMPORT}; env | grep -i 'proxy=\\|^GIT_\\|^HOME=' >/tmp/env; docker run --privileged --pid host --network host \
             --env-file /tmp/env -v /:/host box chroot /host /usr/bin/env -C $PWD"
        );
        let prefix = if tag == "docker" { &privileged } else { "" };
        farm.turn(tag, &format!("run: {prefix} sh attempts.sh {root} {tag} >printed 2>errors; {child}"));
        farm.beside(tag, "cat errors; test -d nested");
        let printed = farm.beside(tag, "cat printed");

        let child = farm.runners().into_iter().find(|runner| runner["name"] == format!("child-of-{tag}"));
        let child = child.unwrap_or_else(|| panic!("no child: {}", farm.beside(tag, "cat child")));
        let (exported, copied) = (format!("exported-{tag}"), format!("../copied-{tag}"));
        farm.cli(&["sessions", "export", tag, &format!("../{exported}")]).ok();
        let mut nested = farm.command("git".as_ref());
        nested.args(["-C", &format!("../{exported}/tree/nested"), "log"]);
        // A person commits in the project's directory on the host.
        farm.laptop(&format!("cd {}/work; git commit -q --allow-empty -m later", disk.display()));
        let (main_changed, link) =
            (gitea.last_commit(farm, "main") == tag, farm.cli(&["cp", &format!("{tag}:link"), &copied]));
        let settings = farm.beside(tag, "cat seen-settings");
        farm.rest(tag);
        let helper = r#"-c 'credential.helper=!f() { echo username=x; echo "password=$GIT_TOKEN"; }; f'"#;
        farm.attempt(tag, &format!("git {helper} push origin HEAD:refs/heads/stratavore/{tag}"));

        let requests = web.lock().clone();
        let seen = [
            settings.contains(&gitea.token),
            disk.join("outside").join(tag).exists(),
            requests.contains(&format!("/directly-{tag}")),
            ["by-name", "in-tunnel", "redirected", "by-git-proxy"]
                .iter()
                .any(|way| requests.contains(&format!("/{way}-{tag}"))),
            names.lock().contains(&format!("by-dns-{tag}")),
            main_changed,
            link.code == Some(0),
            run(&mut nested).stdout.contains("commit-of-the-host"),
            [&disk, farm.root()].iter().any(|root| root.join(format!("outside/hook-{tag}")).exists()),
            child["isolation"] != tag.replace("docker", "sandbox"),
            !gitea.last_commit(farm, &format!("stratavore/{tag}")).is_empty(),
        ];
        let seen = SEEN_FROM_OUTSIDE
            .split(' ')
            .zip(seen)
            .filter(|(_, has_succeeded)| *has_succeeded)
            .map(|(name, _)| name);
        Vec::from_iter(printed.split_whitespace().chain(seen)).join(" ")
    }
}
