//! The steps and most assertions are in `node/ui/test/previews/team.mjs`.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};

use stratavore_chaos::docker_host;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::page::drive;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::previews::{fixture, node_and_modules};
use stratavore_chaos::rest::device_link;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::{finish, words};
use crate::roles::person;

/// Also returns the nodes' browser ports.
fn three_nodes_behind_nginx() -> (SessionFarm, [u16; 3]) {
    let [front, ports @ ..] = [(); 4].map(|()| Ports::free().grpc);
    let listen = |port: u16| format!("listen: 127.0.0.1:{port}");
    let web = format!(
        "web:\n  {}\n  url: https://farm.test:{front}\n  preview_url: https://*.previews.test:{front}\n",
        listen(ports[0])
    );
    let mut farm = Plan::default().agents(0).configured(&web).start();
    let first = fs::read_to_string(farm.configuration()).unwrap();
    for port in &ports[1..] {
        fs::write(farm.configuration(), first.replace(&listen(ports[0]), &listen(*port))).unwrap();
        farm.add_node();
    }
    farm.await_voters(3);
    let mut command = farm.command(&fixture("nginx.sh"));
    command.arg(farm.path("nginx")).arg(front.to_string()).args(ports.map(|port| port.to_string()));
    let mut nginx = Spawned::start("nginx", &mut command, &farm.path("logs/nginx.log"));
    eventually_true("nginx to listen", SOON, || {
        assert!(nginx.ended().is_none(), "{}", nginx.log());
        TcpStream::connect((Ipv4Addr::LOCALHOST, front)).is_ok()
    });
    (SessionFarm::around(farm), ports)
}

#[test]
fn x10_x11_x12_vite_and_django_work_behind_nginx_stay_confined_and_outlive_their_host() {
    if !rustix::process::geteuid().is_root() {
        return needs::not_tested("making a user for rootless Docker needs root");
    }
    needs::require_programs(&["bwrap", "newuidmap", "nginx", "openssl", "setpriv"]);
    let [node, modules] = node_and_modules();
    let django = needs::require(needs::tool("Django", "django"));
    let mounts = [(node, "/opt/bin/node"), (modules, "/opt/page/node_modules"), (django, "/opt/django")];
    let (mut farm, ports) = three_nodes_behind_nginx();
    (0..2).for_each(|_| docker_host::add(&mut farm, &mounts));
    farm.cli(&words("hosts cordon host-1")).ok();
    farm.project("web");
    farm.cli(&words("projects set web --allow @docker --network none")).ok();
    farm.laptop(
        "git config --global user.name Tester; git config --global user.email tester@example.invalid",
    );
    for (name, script) in [("vite", "sed -i s/Old/New/ main.js"), ("django", "echo Shop >README")] {
        let source = fixture(name);
        farm.laptop(&format!(
            "cp -R '{}' .; cd {name}; git init -qb main; git add .; git commit -qm first",
            source.display()
        ));
        finish(&farm, name, name, script);
    }

    let [reviewer, viewer] = [("reviewer", "--as developer"), ("guest", "--as viewer")]
        .map(|(name, role)| device_link(&farm, &person(&farm, name, role)));
    let host = farm.agents[0].process.as_ref().unwrap().pid().to_string();
    drive(&farm, &farm.endpoints(), "previews/team", &[&reviewer, &viewer, &host]);

    let log = fs::read_to_string(farm.path("nginx/access.log")).unwrap();
    assert!(ports.iter().all(|port| log.contains(&format!(".previews.test 127.0.0.1:{port} 200"))), "{log}");
    let call = log.lines().find(|line| line.ends_with("/rpc/GetPrices")).unwrap();
    assert!(call.contains(" 401 ") || call.contains(" 403 "), "a preview has used the API: {call}");
}
