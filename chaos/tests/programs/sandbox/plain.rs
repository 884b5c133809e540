//! A sandbox on a host without any preparation. `unprivileged.rs` repeats this without root, where bubblewrap makes a user namespace.

use std::io::{Read, Write};
use std::net::TcpListener;

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::SessionFarm;

use super::words;

#[test]
fn x1_x3_a_sandbox_has_its_walls_its_proxy_and_its_checkpoint_with_or_without_root() {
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
        "pwd; id -un; grep CapEff /proc/self/status; curl -s {address} >fetched; curl -s --noproxy '*' {address} || echo no network
         ls {} 2>/dev/null || echo no data; touch /usr/new 2>/dev/null || echo read-only",
        data.display()
    );
    let flags = words("--name a --no-tty --workspace scratch --isolation sandbox");
    let runner = text(&farm.launch("web", &flags, &["sh", "-c", &script]), "id");
    farm.await_session("a", "closed", |session| session["closed"] == true);
    assert_eq!(
        farm.cli(&["logs", &runner]).ok().stdout,
        "/workspace/web\nagent\nCapEff:\t0000000000000000\nno network\nno data\nread-only\n"
    );
    assert_eq!(farm.beside("a", "cat fetched"), "hello\n");
    farm.cli(&words("sessions export a exported")).ok();
    assert_eq!(std::fs::read_to_string(farm.work().join("exported/tree/fetched")).unwrap(), "hello\n");
}
