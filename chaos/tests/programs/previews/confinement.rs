use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::previews::fixture;
use stratavore_chaos::sessions::SessionFarm;

use super::{closed, settings, visit, words};

/// Returns the address of a server that answers every request with 200.
fn start_server() -> String {
    let server = TcpListener::bind("127.0.0.2:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
        }
    });
    address
}

#[test]
fn x13_a_preview_is_sandboxed_even_if_its_task_was_not() {
    stratavore_needs::require_programs(&["bwrap", "python3", "curl"]);
    let allowed = start_server();
    let unlisted = start_server();
    let mut farm = SessionFarm::around(Plan::default().agents(0).start());
    farm.environment
        .push(("STRATAVORE_AGENT__EGRESS_PRIVATE".into(), format!("{allowed},{unlisted}").into()));
    let data = farm.path("host");
    farm.join_agent("host", &data);
    farm.start_agent(0);
    farm.project("web");
    farm.cli(&["projects", "set", "web", "--allow", &allowed]).ok();
    let probe = format!(
        "curl -sf {allowed} && echo allowed
         curl -sfm 10 {unlisted} && echo unlisted
         curl -sf --noproxy '*' {allowed} && echo direct
         test -e {} && echo host",
        data.display()
    );
    fs::write(farm.work().join("probe"), probe).unwrap();
    fs::copy(fixture("plain/server.py"), farm.work().join("server.py")).unwrap();
    let entries = "command: 'sh probe >by-preview; python3 server.py', port: 8000";
    fs::write(farm.work().join(".stratavore.yaml"), settings(entries)).unwrap();
    farm.laptop("git init -q; git add .; git -c user.name=Tester -c user.email=tester@example.invalid commit -qm first");

    drop(farm.launch("web", &words("--name shop --from . --no-tty"), &["sh", "-c", "sh probe >by-task"]));
    closed(&farm, "shop");
    let mut visitor = visit(&farm, "shop");
    assert_eq!(visitor.read("/by-task"), "allowed\nunlisted\ndirect\nhost");
    assert_eq!(visitor.read("/by-preview"), "allowed");
}
