//! Which changes of a tree call for a new environment, and where one can be mounted.

use stratavore_checkpoint::{Settings, inputs_hash, make_mount_points};

use crate::world::World;

#[test]
fn the_hash_follows_the_inputs_and_nothing_else() {
    let world = World::new(
        "git init -q; printf 'node_modules\\n.env\\n' >.gitignore; echo 'workspace: {setup: sh ./bin/install, carry: [.env]}' >.stratavore.yaml; mkdir bin web node_modules",
    );
    for (change, counts) in [
        ("echo 1 >web/main.js", false),
        ("echo 1 >web/package-lock.json", true),
        ("git add .; git commit -qm next", false),
        ("echo 1 >node_modules/package.json", false),
        ("echo 1 >bin/install", true),
        ("echo 1 >.env", true),
        ("rm -rf .git", false),
        (
            "printf 'Workspace:\\r\\n  Setup: make\\r\\n  Inputs: [\"web/*.js\"]\\r\\n' >.stratavore.yaml",
            true,
        ),
        ("echo 2 >web/package-lock.json", false),
        ("echo 2 >web/main.js", true),
    ] {
        let before = inputs_hash(&world.at("a")).unwrap();
        world.sh("a", change);
        assert_eq!(inputs_hash(&world.at("a")).unwrap() != before, counts, "{change}");
    }
}

#[test]
fn a_wrong_setting_names_its_cause() {
    let world = World::new("true");
    for (setting, cause) in
        [("timeout: 600", "such as 90s"), ("timeout: 0s", "such as 90s"), ("inputs: [../x]", "under inputs")]
    {
        world.sh("a", &format!("echo 'workspace: {{{setting}}}' >.stratavore.yaml"));
        let error = Settings::read(&world.at("a")).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_layer_hides_no_file_and_nothing_that_git_would_see() {
    let world = World::new(
        "git init -q; printf 'free/\\nused/\\nlink\\n' >.gitignore; mkdir used ../outside; touch used/work; ln -s ../outside link",
    );
    let wanted = ["free", "used", "seen", "link", "link/free", ".git/free", "../free"].map(String::from);
    assert_eq!(make_mount_points(&world.at("a"), wanted.into(), true).unwrap(), ["free"]);
    assert_eq!(world.sh("outside", "ls -A"), "");
}
