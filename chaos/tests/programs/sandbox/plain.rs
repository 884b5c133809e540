//! A sandbox on a host without any preparation. `unprivileged.rs` repeats this without root, where bubblewrap makes a user namespace.

use std::io::{Read, Write};
use std::net::TcpListener;

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_needs as needs;

use super::words;

#[test]
fn x1_x3_a_sandbox_has_its_walls_its_proxy_and_its_checkpoint_with_or_without_root() {
    needs::require_programs(&["bwrap", "curl"]);
    needs::require(needs::namespaces());
    let server = TcpListener::bind("127.0.0.2:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nhello\n").unwrap();
        }
    });
    let mut farm = SessionFarm::around(Plan::default().agents(0).start());
    farm.environment.push(("STRATAVORE_AGENT__EGRESS_PRIVATE".into(), address.as_str().into()));
    let data = farm.path("host");
    farm.join_agent("host", &data);
    farm.start_agent(0);
    farm.project("web");
    farm.cli(&["projects", "set", "web", "--allow", &address]).ok();

    let script = format!(
        "pwd; id -un; getent hosts a.test | cut -c-7; stat -c %d /tmp /var/tmp | uniq | wc -l; grep CapEff /proc/self/status; curl -s {address} >fetched; curl -s --noproxy '*' {address} || echo no network
         ls {} 2>/dev/null || echo no data; touch /usr/new 2>/dev/null || echo read-only",
        data.display()
    );
    let flags = words("--name a --no-tty --workspace scratch --isolation sandbox --on-disconnect stop");
    let runner = text(&farm.launch("web", &flags, &["sh", "-c", &script]), "id");
    farm.await_session("a", "closed", |session| session["closed"] == true);
    assert_eq!(
        farm.cli(&["logs", &runner]).ok().stdout,
        "/workspace/web\nagent\n198.18.\n1\nCapEff:\t0000000000000000\nno network\nno data\nread-only\n"
    );
    assert_eq!(farm.beside("a", "cat fetched"), "hello\n");
    farm.cli(&words("sessions export a exported")).ok();
    assert_eq!(std::fs::read_to_string(farm.work().join("exported/tree/fetched")).unwrap(), "hello\n");

    farm.laptop("rm -r exported; git init -q; git config user.name Tester; git config user.email tester@example.invalid");
    farm.laptop(super::environments::SETUP);
    let [first, second] = ["b", "c"].map(|name| {
        let script = "cat deps/stamp; echo mine >deps/stamp; rm -r deps && git log --format=%s";
        drop(farm.launch(
            "web",
            &words(&format!("--name {name} --no-tty --from . --isolation sandbox")),
            &["sh", "-c", script],
        ));
        farm.await_session(name, "closed", |session| session["closed"] == true);
        farm.cli(&["logs", name]).ok().stdout
    });
    assert!(first == second && first.ends_with("\nsetup\n"), "{first}{second}");
}

#[test]
fn x4_on_a_full_disk_a_refusal_says_that_nobody_is_asked_and_an_old_list_ends() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("not tested: a small disk needs root");
    }
    let mut farm = SessionFarm::around(Plan::default().agents(0).start());
    // On a much smaller disk, even a new session has a share for which the host stops it.
    let disk = stratavore_chaos::tmpfs::Tmpfs::mount(&farm.path("disk"), 256).unwrap();
    // Nobody is asked about a private address that the host does not allow.
    farm.environment.push(("STRATAVORE_AGENT__EGRESS_PRIVATE".into(), "127.0.0.2:1".into()));
    farm.join_agent("host", &disk.path().join("host"));
    farm.start_agent(0);
    farm.project("web");
    farm.running("web", &words("--name a --workspace scratch --isolation sandbox"), &["sleep", "3000"]);
    let fetch = || farm.beside("a", "curl -s 127.0.0.2:1");
    farm.beside("a", "true");

    // Filled each time, since the host agent gives up its reserve.
    let await_refusal = |why: &str| {
        stratavore_chaos::eventually::eventually(why, stratavore_chaos::sessions::TIMEOUT, || {
            disk.fill();
            Some(fetch()).filter(|said| !said.contains(why)).map_or(Ok(()), Err)
        });
    };
    await_refusal("Nobody can be asked");
    farm.cli(&words("projects set web --allow another.test")).ok();
    await_refusal("cannot store this sandbox's list");
    disk.free();
    farm.await_session("a", "asking", |_| farm.cli(&["inbox"]).stdout.contains("127.0.0.2:1"));
    // The farm finds its runners on the host's disk, which is unmounted first.
    farm.rest("a");
}

#[test]
fn p11_a_sandbox_has_a_strong_fence_with_or_without_root() {
    needs::require_programs(&["bwrap"]);
    needs::require(needs::namespaces());
    let farm = SessionFarm::around(Plan::default().start());
    farm.project("web");
    let flags = words("--name a --workspace scratch --isolation sandbox --on-disconnect stop");
    let runner = farm.running("web", &flags, &["sh", "-c", "touch began; sleep 3000"]);
    farm.await_session("a", "started", |_| farm.cli(&words("exec a -- test -e began")).code == Some(0));
    let described = farm.cli(&["describe", &runner]).ok().stdout;
    assert!(!described.contains("weak") && !described.contains("keep"), "{described}");
}
