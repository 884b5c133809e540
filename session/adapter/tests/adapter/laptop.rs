//! Tests of the settings and conversations that are copied between a user's own machine and the cluster. The word HIDDEN marks text
//! that must not be copied.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use stratavore_adapter::{Conversation, Home, HomeFile, Kind};

use crate::write;

fn env(home: &Path) -> impl Fn(&str) -> Option<String> {
    |name| (name == "HOME").then(|| home.display().to_string())
}

#[test]
fn collecting_settings_follows_symlinks_and_omits_credentials() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let settings = "\u{feff}{ // HIDDEN\r\n\"apiKeyHelper\": \"HIDDEN\", \"env\": {\"GH_TOKEN\": \"HIDDEN\",
        \"DB\": \"pg://a:HIDDEN@b\", \"MAX_THINKING_TOKENS\": \"9000\", \"DOCS\": \"http://a/\\\",}\",},}";
    write(
        root,
        ".claude/settings.json",
        settings.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
    );
    write(root, ".claude/.credentials.json", "HIDDEN");
    write(root, "dotfiles/a/SKILL.md", "Knit.");
    fs::File::create(root.join("dotfiles/a/big")).unwrap().set_len(17 << 20).unwrap();
    for (target, link) in [
        ("dotfiles", ".claude/skills"),
        ("", "dotfiles/up"),
        ("none", "dotfiles/gone"),
        (".claude/.credentials.json", "dotfiles/b.md"),
    ] {
        symlink(root.join(target), root.join(link)).unwrap();
    }
    let home = Home::collect(Kind::Claude, &env(root), root).unwrap();
    let text = String::from_utf8(home.to_bytes()).unwrap();
    assert!(!text.contains("HIDDEN") && text.contains("9000") && text.contains("http://a/\\\",}"), "{text}");
    assert_eq!(home.left_out.len(), 7, "{:?}", home.left_out);
    Home::from_bytes(text.as_bytes()).unwrap().install(&root.join("dir")).unwrap();
    assert_eq!(fs::read(root.join("dir/skills/a/SKILL.md")).unwrap(), b"Knit.");
    assert!(Home::from_bytes(&text.as_bytes()[..text.len() - 1]).is_err());
}

#[test]
fn only_credentials_and_local_keys_are_removed_from_the_codex_configuration() {
    let root = tempfile::tempdir().unwrap();
    let kept = "text = \"\"\"\n[a] # \"b\"\"\"\"\nmodel_auto_compact_token_limit = 9_000\n[model_providers.a]\nenv_key = 'A_KEY'\n";
    let removed = "experimental_bearer_token = 'x' # y\n[mcp_servers.b]\nargs = [\n'--api-key', 'x',\n]\n\
        [mcp_servers.c]\ncommand = 'c'\n[mcp_servers.c.env]\nTOKEN = 'x'\n[projects.\"/a.b\"]\ntrust_level = 'trusted'";
    write(root.path(), ".codex/config.toml", format!("{kept}{removed}"));
    let home = Home::collect(Kind::Codex, &env(root.path()), root.path()).unwrap();
    assert_eq!((str::from_utf8(&home.files["config.toml"].bytes), home.left_out.len()), (Ok(kept), 3));
}

#[test]
fn installing_rejects_paths_outside_the_target_directory() {
    let root = tempfile::tempdir().unwrap();
    let (root, dir) = (root.path(), root.path().join("dir"));
    fs::create_dir(&dir).unwrap();
    symlink(root, dir.join("skills")).unwrap();
    for path in
        ["../a.jsonl", "projects/../../a.jsonl", "skills/a", "auth.json", root.join("a").to_str().unwrap()]
    {
        assert!(
            Home { files: [(path.into(), HomeFile::default())].into(), ..Home::default() }
                .install(&dir)
                .is_err()
        );
        let conversation =
            Conversation { kind: Kind::Claude, own_id: "a".into(), files: vec![(path.into(), vec![1])] };
        assert!(conversation.install(&env(root), root).is_err());
    }
    assert_eq!(root.read_dir().unwrap().count(), 1);
}

#[test]
fn a_conversation_is_found_and_installing_it_keeps_diverged_local_lines() {
    let root = tempfile::tempdir().unwrap();
    let (root, file) = (root.path(), ".claude/projects/x/ab1.jsonl");
    let line = |id| format!("{{\"type\":\"user\",\"sessionId\":\"{id}\"}}\n");
    write(root, file, line("ab1"));
    write(root, ".claude/projects/x/ab1/subagents/agent-a.jsonl", "{}\n");
    write(root, ".claude/projects/x/ac2.jsonl", line("ac2"));
    let find = |what| Conversation::find(what, &env(root), root);
    assert!(find(Some("a")).unwrap_err().to_string().contains("ab1, ac2") && find(None).is_err());
    let mut found = find(Some("ab")).unwrap();
    assert_eq!((found.files.len(), &find(Some(file)).unwrap()), (2, &found));

    let (local, from_cluster) = (line("ab1") + "1\n", line("ab1") + "2\n");
    write(root, file, &local);
    assert_eq!(found.install(&env(root), root).unwrap(), "claude --resume ab1");
    found.files[0].1 = from_cluster.clone().into();
    assert!(found.install(&env(root), root).unwrap().contains("ab1.jsonl.local-1"));
    assert_eq!(
        ["", ".local-1"].map(|end| fs::read_to_string(root.join(format!("{file}{end}"))).unwrap()),
        [from_cluster, local]
    );
}

#[test]
fn a_hook_travels_with_its_scripts_or_is_named_and_its_tools_ask() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let hook = |matcher: &str, command: &str| serde_json::json!({"matcher": matcher, "hooks": [{"type": "command", "command": command}]});
    let absolute = format!("sh '{}/bin/b.sh' >>~/log", root.display());
    let hooks = serde_json::json!({
        "Stop": [hook("", "python3 ~/.claude/hooks/a.py"), hook("", &absolute), hook("", "sh \"$HOME\"/bin/b.sh a~/b")],
        "PreToolUse": [hook("Bash|Edit", "~/bin/missing"), hook("Read", "cat $HOME/diary")],
    });
    write(root, ".claude/settings.json", serde_json::json!({"hooks": hooks}).to_string());
    for (path, text) in [(".claude/hooks/a.py", "a"), ("bin/b.sh", "b"), ("diary", "HIDDEN")] {
        write(root, path, text);
    }
    let (home, dir) = (Home::collect(Kind::Claude, &env(root), root).unwrap(), root.join("dir"));
    assert!(
        home.left_out.len() == 2 && home.left_out[0].contains("Bash, Edit will ask"),
        "{:?}",
        home.left_out
    );
    assert_eq!(Vec::from_iter(home.files.keys()), ["hooks/.home/bin/b.sh", "hooks/a.py", "settings.json"]);
    home.install(&dir).unwrap();
    let text = fs::read_to_string(dir.join("settings.json")).unwrap().replace(dir.to_str().unwrap(), "D");
    let settings: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        [0, 1, 2].map(|at| settings["hooks"]["Stop"][at]["hooks"][0]["command"].as_str().unwrap()),
        [
            "python3 D/hooks/a.py",
            "sh 'D/hooks/.home/bin/b.sh' >>$HOME/log",
            "sh \"D\"/hooks/.home/bin/b.sh a~/b"
        ]
    );
    assert_eq!(settings["permissions"]["ask"], serde_json::json!(["Bash", "Edit", "Read"]));
}

#[test]
fn the_packages_of_one_skill_do_not_push_out_another() {
    let root = tempfile::tempdir().unwrap();
    for (path, megabytes) in [("a/node_modules/x", 6), ("a/node_modules/y", 6), ("b/SKILL.md", 6)] {
        write(root.path(), &format!(".claude/skills/{path}"), vec![b'a'; megabytes << 20]);
    }
    let home = Home::collect(Kind::Claude, &env(root.path()), root.path()).unwrap();
    assert_eq!(Vec::from_iter(home.files.keys()), ["skills/b/SKILL.md"]);
    assert!(
        home.left_out.len() == 1 && home.left_out[0].starts_with("skills/a/node_modules ("),
        "{:?}",
        home.left_out
    );
}
