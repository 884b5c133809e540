//! A warm start gives what a fresh setup would give.

use super::environments::stamp;
use super::{Farm, words};

const STAMP: &str = "mkdir -p deps; cat /proc/sys/kernel/random/uuid >deps/stamp";
const SANDBOX: &str = "web --from . --isolation sandbox";

#[test]
fn x7_an_environment_serves_only_trees_in_which_all_that_its_setup_has_read_is_the_same() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(&format!(
        "mkdir src scripts; echo committed >src/a; echo deps >.gitignore; echo '. scripts/inner' >scripts/outer
         echo '{STAMP}; cat src/* >deps/built; git config core.hooksPath hooks; git describe --always --dirty
               head -c 9000000 /dev/zero >deps/data; chmod 700 deps' >scripts/inner
         printf 'workspace:\\n  setup: sh scripts/outer\\n' >.stratavore.yaml; git add .; git commit -qm setup"
    ));
    let mut stamps = Vec::new();
    for (change, built, note, is_warm) in [
        ("echo discarded >src/a", "discarded\n", "[]", false),
        ("git checkout .", "committed\n", "built again, because an input of the setup changed: src/a", false),
        ("git checkout -qb other --track main; echo more >>README; touch notes", "committed\n", "[]", true),
        ("echo new >src/b", "committed\nnew\n", "the list of files in ./src", false),
        ("rm src/b", "committed\n", "[]", true),
        ("echo 'echo more >>deps/built' >>scripts/inner", "committed\nmore\n", "scripts/inner", false),
        (
            "echo '  inputs: []' >>.stratavore.yaml; echo edited >src/a",
            "committed\nmore\n",
            "can be out of date",
            true,
        ),
    ] {
        let name = format!("s{}", stamps.len());
        farm.laptop(change);
        let notes = farm.started(&name, SANDBOX);
        assert!(notes.contains(note), "{change}: {notes}");
        assert_eq!(
            farm.beside(&name, "cat deps/built; git config core.hooksPath; stat -c %a deps"),
            format!("{built}hooks\n700\n"),
            "{change}"
        );
        assert_eq!(stamps.contains(&stamp(&farm, &name)), is_warm, "{change}");
        stamps.push(stamp(&farm, &name));
    }
    assert_eq!(farm.beside("s2", "git config branch.other.merge"), "refs/heads/main\n");
}

#[test]
fn x7_what_was_built_while_a_host_was_refused_is_built_again_once_it_is_allowed() {
    let Some(farm) = Farm::start(1) else { return };
    let _web = farm.web_server(80);
    let base = farm.podman.import_base();
    farm.laptop(&format!(
        r#"echo 'workspace: {{setup: "{STAMP}; curl -fs listed.test | cat >deps/tool"}}' >.stratavore.yaml
           echo '{{"build": {{"dockerfile": "Dockerfile"}}}}' >.devcontainer.json
           printf 'FROM {base}\nRUN curl -fs --noproxy listed.test listed.test | cat >/tool\n' >Dockerfile"#
    ));
    for (level, files, fetched) in
        [("sandbox", "deps/tool", "hello\n"), ("container", "deps/tool /tool", "hello\nhello\n")]
    {
        let start = |name: &str| {
            let name = format!("{level}-{name}");
            let notes = farm.started(&name, &format!("web --from . --isolation {level}"));
            (
                notes.contains("was refused listed.test:80"),
                farm.beside(&name, &format!("cat {files}")),
                stamp(&farm, &name),
            )
        };
        farm.cli(&words("projects set web --allow listed.test --network none")).ok();
        let refused = start("refused");
        assert_eq!((refused.0, refused.1.as_str()), (true, ""));
        assert_eq!(start("still"), refused);
        farm.cli(&words("projects set web --network listed")).ok();
        let allowed = start("allowed");
        assert_eq!((allowed.0, allowed.1.as_str()), (false, fetched));
        assert_eq!(start("warm"), allowed);
    }
}
