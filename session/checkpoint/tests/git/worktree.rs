//! Tests of cloning a work tree for a session on the same machine, and of reading `.stratavore.yaml`.

use stratavore_checkpoint::{Error, Settings, clone_work_tree, switch_to_new_branch};

use crate::world::{SMALL, World};

#[test]
fn a_clone_includes_the_uncommitted_work() {
    let world = World::new(&format!("{SMALL}; git remote add origin git@example.org:r; echo 0 >f; git stash
        printf '.env\\nout\\n' >.gitignore; echo 'workspace: {{carry: [.env]}}' >.stratavore.yaml; touch .env out
        echo 2 >f; git add f; echo 3 >f; rm d/g; git clone --bare . ../bare"));
    clone_work_tree(&world.at("a"), &world.at("w/one"), "stratavore/one").unwrap();
    world.sh("a", "rm out");
    assert_eq!(world.files("a"), world.files("w/one"));
    let describe = "git status -s; git remote -v; git rev-parse HEAD";
    assert_eq!(world.sh("a", describe), world.sh("w/one", describe));
    let unshared_state = "git branch --show-current; git stash list; find .git/objects -type f -links 1";
    assert_eq!(world.sh("w/one", unshared_state), "stratavore/one");
    switch_to_new_branch(&world.at("w/one"), "two").unwrap();
    assert_eq!(
        (world.sh("w/one", unshared_state), world.sh("w/one", describe)),
        ("two".into(), world.sh("a", describe))
    );
    assert!(matches!(switch_to_new_branch(&world.at("w/one"), "a..b"), Err(Error::CannotSetBranch { .. })));
    clone_work_tree(&world.at("bare"), &world.at("w/three"), "three").unwrap();
    assert_eq!(world.sh("w/three", "git status -sb; cat d/g"), "## three\n1");
    clone_work_tree(&world.at("a"), &world.at("a/inside"), "four").unwrap();
    assert_eq!(world.files("a/inside"), world.files("w/one"));
}

#[test]
fn a_directory_without_a_repository_is_copied() {
    let world = World::new("mkdir -p d/e; echo 1 >d/f; chmod 600 d/f; ln -s d l");
    clone_work_tree(&world.at("a"), &world.at("b"), "x").unwrap();
    switch_to_new_branch(&world.at("b"), "y").unwrap();
    assert_eq!(world.files("a"), world.files("b"));
}

#[test]
fn settings_are_read_in_any_encoding_and_bad_ones_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(Settings::read(dir.path()).unwrap(), Settings::default());
    let read = |bytes: &[u8]| {
        std::fs::write(dir.path().join(".stratavore.yaml"), bytes).unwrap();
        Settings::read(dir.path())
    };
    let text = "\u{feff}workspace:\r\n  carry: [.env]\r\n  setup: npm ci\r\n";
    let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<_>>();
    for bytes in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
        assert_eq!(
            read(&bytes).unwrap(),
            Settings { carry: vec![".env".into()], setup: Some("npm ci".into()), ..Settings::default() }
        );
    }
    for empty in ["", "\u{feff}", "# later\n", "---\n", "workspace:\n", "workspace:\n  carry:\n", "other: 1"]
    {
        assert_eq!(read(empty.as_bytes()).unwrap(), Settings::default());
    }
    let bad: [(&[u8], _); 4] = [
        (b"workspace: {cary: []}", "cary"),
        (b"workspace: {carry: [../x]}", "../x"),
        (b"workspace:\n  carry: [", "line"),
        (b"# \xe9", "UTF-8"),
    ];
    for (bytes, cause) in bad {
        let message = read(bytes).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}
