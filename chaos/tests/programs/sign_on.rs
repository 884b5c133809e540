//! Single sign-on in a real browser. The steps and most assertions are in `node/ui/test/sign-on`.

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::page::drive;
use stratavore_chaos::ports::Ports;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::rest::farm_with_web;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::TestForge;
use stratavore_test_forge::gitea::PASSWORD;

/// With signs that must be encoded.
const SECRET: &str = "made up+secret/=";
const OWN_KEY: &str = "sk-ant-made-up-for-the-colleague";

/// Where browsers reach the cluster: a balancer in the script, before one port on each node.
struct Site {
    url: String,
    ports: Vec<u16>,
}

impl Site {
    fn new(nodes: usize) -> Self {
        Self {
            url: format!("http://127.0.0.2:{}", Ports::free().grpc),
            ports: (0..nodes).map(|_| Ports::free().grpc).collect(),
        }
    }

    fn plan(&self, mut sign_on: Value) -> Plan {
        sign_on["check_seconds"] = 2.into();
        sign_on["roles"] = json!([
            {"group": "admins", "role": "admin"},
            {"group": "team", "role": "viewer"},
            {"group": "team:web", "role": "developer", "projects": ["web"]},
        ]);
        let web = json!({"listen": format!("127.0.0.1:{}", self.ports[0]), "url": self.url});
        Plan::default()
            .agents(0)
            .configured(&format!("web: {web}\nsign_on: {sign_on}\ndaemon:\n  trusted_servers: [127.0.0.1]\n"))
    }

    fn add_nodes(&self, farm: &mut LocalFarm) {
        for port in &self.ports[1..] {
            farm.environment.push(("STRATAVORE_WEB__LISTEN".into(), format!("127.0.0.1:{port}").into()));
            farm.add_node();
            farm.environment.pop();
        }
        farm.await_voters(self.ports.len());
    }

    fn drive(&self, farm: &LocalFarm, script: &str, mut facts: Value) {
        let mut nodes = Vec::from_iter(
            self.ports.iter().zip(farm.node_pids()).map(|(port, pid)| json!({"port": port, "pid": pid})),
        );
        nodes.rotate_left(farm.leader());
        facts["nodes"] = nodes.into();
        facts["url"] = self.url.clone().into();
        drive(farm, &farm.endpoints(), &format!("sign-on/{script}"), &[&facts.to_string()]);
    }
}

/// The script runs the provider.
fn run(script: &str, nodes: usize, protocol: &str) {
    let site = Site::new(nodes);
    let issuer = format!("http://127.0.0.1:{}", Ports::free().grpc);
    let settings = json!({"issuer": issuer, "protocol": protocol, "client_id": "farm", "client_secret": SECRET, "grace_seconds": 40});
    let mut farm = site.plan(settings).start();
    site.add_nodes(&mut farm);
    site.drive(&farm, script, json!({"issuer": issuer, "secret": SECRET}));
}

#[test]
fn a_wrong_state_nonce_audience_issuer_signature_or_code_admits_nobody() {
    run("refusals", 1, "oidc");
}

#[test]
fn only_the_leaver_loses_access_through_a_dead_leader_new_keys_and_an_outage() {
    run("leaving", 3, "oidc");
}

#[test]
fn an_admin_who_has_signed_on_runs_the_farm_and_invites_a_person() {
    let site = Site::new(1);
    let issuer = format!("http://127.0.0.1:{}", Ports::free().grpc);
    let settings = json!({"issuer": issuer, "client_id": "farm", "client_secret": SECRET});
    let farm = site.plan(settings).agents(1).start();
    farm.project("web");
    site.drive(
        &farm,
        "actions",
        json!({"issuer": issuer, "secret": SECRET, "login": farm.path("newcomer.yaml")}),
    );
}

#[test]
fn githubs_organizations_and_teams_give_roles_until_the_person_leaves() {
    run("github", 1, "github");
}

#[test]
fn login_says_why_an_address_will_not_do() {
    let (farm, web) = farm_with_web(Plan::default().agents(0));
    for (address, code, words) in [
        (web.base.as_str(), 4, "has no single sign-on"),
        ("ftp://127.0.0.1", 2, "not the address"),
        ("svt1.user.x", 2, "not taken as an argument"),
    ] {
        farm.bare(&["login", address]).refused(code, &[words]);
    }
}

#[test]
fn the_check_of_the_configuration_asks_the_issuer() {
    let issuer = format!("http://127.0.0.1:{}", Ports::free().grpc);
    let sign_on =
        json!({"issuer": issuer, "client_id": "farm", "roles": [{"group": "team", "role": "viewer"}]});
    let sections = format!("web: {{url: 'http://127.0.0.1:1'}}\nsign_on: {sign_on}\n");
    crate::history::checks::config_check(&sections).exits(2).says(&["does not answer", "sign_on.issuer"]);
}

/// Returns the path of the team's members.
fn create_team(forge: &TestForge, members: &[&str]) -> String {
    forge.api("owner", "POST", "/orgs", json!({"username": "Team", "visibility": "private"}));
    let team = forge.api(
        "owner",
        "POST",
        "/orgs/Team/teams",
        json!({"name": "Web", "permission": "read", "units": ["repo.code"]}),
    );
    let path = format!("/teams/{}/members", team["id"]);
    for name in members {
        let user = json!({"username": name, "email": format!("{name}@example.invalid"), "password": PASSWORD, "must_change_password": false});
        forge.try_api("owner", "POST", "/admin/users", user);
        forge.api("owner", "PUT", &format!("{path}/{name}"), Value::Null);
    }
    path
}

#[test]
fn a_colleague_with_only_gitea_and_a_browser_pays_for_a_pull_request_until_they_leave() {
    let site = Site::new(3);
    let forge = TestForge::gitea();
    let slack = Webhook::start();
    let people = ["writer", "disabled", "inactive", "deleted"];
    let members = create_team(&forge, &people);
    let application = json!({"name": "Farm", "confidential_client": true, "redirect_uris": [format!("{}/sign-in/callback", site.url)]});
    let application = forge.api("owner", "POST", "/user/applications/oauth2", application);
    let settings = json!({"issuer": forge.url(), "client_id": application["client_id"], "client_secret": application["client_secret"]});
    let mut farm = SessionFarm::with_real_agents(site.plan(settings), 0);
    site.add_nodes(&mut farm);
    farm.add_host();
    let farm = ForgeFarm::start(farm, forge, &[("README", "first\n")]);
    farm.stub.teach("mend what the picture", "run: echo mended >README ;; say: Mended.");
    farm.stub.teach("a second picture", "say: Seen.");
    site.drive(
        &farm,
        "gitea",
        json!({"password": PASSWORD, "key": OWN_KEY, "model_url": farm.stub.url(), "webhook": slack.url, "others": people[1..]}),
    );
    assert_eq!(farm.request_with("a second picture").matches(r#""type":"image""#).count(), 2);

    let (_, name) = farm.assign("their own wish", "run: echo made >new");
    farm.await_ready(&name);
    slack.accepted(&name);
    slack.accepted(&format!("{}/#/sessions/", site.url));
    assert_eq!(farm.session(&name)["created_by"], "user/writer");
    assert!(
        farm.stub
            .requests()
            .iter()
            .filter_map(|request| request.headers.get("x-api-key"))
            .all(|key| key == OWN_KEY)
    );
    let bill = farm.line("tokens --by person").stdout;
    assert!(bill.contains("writer") && !bill.contains("web-bot"), "{bill}");

    let mut suspended = Vec::new();
    for (name, method, path, body) in [
        ("deleted", "DELETE", "/admin/users/deleted?purge=true", Value::Null),
        (
            "disabled",
            "PATCH",
            "/admin/users/disabled",
            json!({"login_name": "disabled", "prohibit_login": true}),
        ),
        ("inactive", "PATCH", "/admin/users/inactive", json!({"login_name": "inactive", "active": false})),
        ("writer", "DELETE", &format!("{members}/writer"), Value::Null),
    ] {
        farm.forge.api("owner", method, path, body);
        suspended.push(name);
        eventually(&format!("only {suspended:?} to be suspended"), TIMEOUT, || {
            let users = farm.line("users -o json").items("UserList");
            let found = Vec::from_iter(
                users.iter().filter(|user| user["suspension"].is_string()).map(|user| text(user, "name")),
            );
            if found == suspended { Ok(()) } else { Err(farm.cli(&["status"]).stdout) }
        });
    }
    // They can still write to the repository, and their chat still runs.
    let (issue, _) = farm.assign("a later wish", "run: echo made >later");
    farm.await_comment(issue, "no longer has access");
    farm.cli(&["send", "web-1", "a later wish", "--key", "enter"]).refused(4, &["keys of writer"]);
    assert!(!farm.has_model_read("a later wish"));
}
