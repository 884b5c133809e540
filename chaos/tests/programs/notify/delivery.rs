//! Tests the order, retries and ids of notifications while receivers fail and leaders die.

use std::collections::BTreeMap;
use std::fs;

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::receivers::{Behaviour, MailServer, Ntfy, Telegram, Webhook};

use super::{await_channel, column, fails, webhook, words};

fn create(farm: &LocalFarm, project: &str) {
    farm.cli_until_ok(&["new", project, "--path", "/", "--request-id", &uuid::Uuid::now_v7().to_string()]);
}

#[test]
fn nothing_is_lost_or_reordered_while_the_receiver_fails_and_stalls_and_the_leader_dies() {
    let mut farm = Plan::default().nodes(3).agents(0).start();
    let receiver = Webhook::start();
    let line = format!("notify add webhook --url {} --events project.created -o json", receiver.url);
    let secret = text(&farm.cli(&words(&line)).ok().items("ChannelList")[0], "signing_secret");
    let names: Vec<_> = (0..12).map(|number| format!("p{number}")).collect();
    let await_requests = |how: Behaviour, count: usize| {
        eventually_true(&format!("{count} times {how:?}"), SOON * 2, || {
            receiver.treated(&how).len() >= count
        });
    };

    receiver.behave(Behaviour::Status(500));
    create(&farm, &names[0]);
    await_requests(Behaviour::Status(500), 2);
    let failing = await_channel(&farm, "webhook", |channel| fails(channel, "failure", "HTTP 500"));
    assert!(failing["state"] == "failing" && failing["failure"]["since"].is_string(), "{failing}");
    assert_eq!(farm.metric(farm.leader(), "stratavore_notification_channels_failing"), Ok(1.0));
    names[1..6].iter().for_each(|name| create(&farm, name));
    receiver.behave(Behaviour::Accept);
    receiver.accepted("\"p5\"");
    assert_eq!(
        receiver.accepted("\"p1\"").json()["data"]["title"],
        "5 notifications",
        "queued events are combined into one notification"
    );

    receiver.behave(Behaviour::Stall);
    names[6..8].iter().for_each(|name| create(&farm, name));
    await_requests(Behaviour::Stall, 1);
    names[8..10].iter().for_each(|name| create(&farm, name));
    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    await_channel(&farm, "webhook", |channel| fails(channel, "failure", "does not answer in time"));
    receiver.behave(Behaviour::Accept);
    names[10..].iter().for_each(|name| create(&farm, name));
    receiver.accepted("\"p11\"");

    assert_eq!(column(&receiver.events(), "project"), names);
    let mut id_of_event = BTreeMap::new();
    for request in receiver.requests() {
        assert!(request.is_signed_with(&secret), "{request:?}");
        let id = &request.headers["webhook-id"];
        for event in request.json()["data"]["events"].as_array().unwrap() {
            assert_eq!(id_of_event.entry(text(event, "id")).or_insert_with(|| id.clone()), id, "{request:?}");
        }
    }
    await_channel(&farm, "webhook", |channel| {
        channel["state"] == "ok" && channel["delivered_at"].is_string()
    });
}

#[test]
fn a_refused_message_is_set_aside_and_shown_but_a_broken_channel_skips_nothing() {
    let mut farm = Plan::default().agents(0).start();
    let receiver = webhook(&farm, "hook", "--events project.created");
    receiver.behave(Behaviour::Status(400));
    for project in ["first", "second", Webhook::REFUSED_WORD, "third"] {
        create(&farm, project);
    }
    eventually_true("two refused notices", SOON * 3, || {
        receiver.requests().iter().filter(|request| request.json()["type"] == "notification.gap").count() >= 2
    });
    await_channel(&farm, "hook", |channel| channel["state"] == "failing" && channel["set_aside_count"] == 0);

    receiver.behave(Behaviour::Accept);
    // The new leader has only what the old one has stored.
    farm.kill_node();
    farm.start_node();
    receiver.accepted("A notification is missing");
    receiver.accepted("third");
    assert_eq!(column(&receiver.events(), "project"), ["first", "second", "-", "third"]);
    await_channel(&farm, "hook", |channel| channel["state"] == "ok" && channel["set_aside_count"] == 1);

    farm.kill_node();
    farm.start_node();
    let events = farm.events();
    let refused = events
        .iter()
        .find(|event| event["type"] == "project.created" && event["project"] == Webhook::REFUSED_WORD);
    let id = text(refused.unwrap(), "id");
    assert_eq!(await_channel(&farm, "hook", |_| true)["set_aside"][0]["event"], id);
    assert_eq!(events.iter().filter(|event| event.to_string().contains("was set aside")).count(), 1);
    let table = farm.cli(&words("notify list")).ok().stdout;
    for words in ["Set aside by channel hook", Webhook::REFUSED_WORD, &id, "HTTP 400"] {
        assert!(table.contains(words), "{table}");
    }
    for command in ["status", "doctor"] {
        let shown = farm.cli(&[command, "-o", "json"]).stdout;
        assert!(shown.contains("channel hook of admin has set a message aside"), "{shown}");
    }
}

#[test]
fn events_are_not_trimmed_until_a_channel_has_delivered_them() {
    let mut farm = Plan::default().agents(0).configured("history:\n  keep_events: 1024\n").start();
    let flood = |farm: &LocalFarm, events: usize| {
        let mut rounds = 0..events / 64;
        farm.write_entries(|| rounds.next().is_none());
    };
    // Restart the node, because a new leader trims the event history at once.
    let trim_until_gone = |farm: &mut LocalFarm, project: &str| {
        eventually(&format!("the event of {project} to be trimmed"), SOON * 3, || {
            farm.kill_node();
            farm.start_node();
            let is_gone = || {
                !farm
                    .events()
                    .iter()
                    .any(|event| event["type"] == "project.created" && event["project"] == project)
            };
            let mut polls = (0..10).map(|_| std::thread::sleep(SOON / 120));
            if polls.any(|()| is_gone()) { Ok(()) } else { Err("it is kept") }
        });
    };
    create(&farm, "demo");
    flood(&farm, 1088);
    let receiver = webhook(&farm, "away", "--events project.created");
    let _idle = webhook(&farm, "idle", "");
    receiver.behave(Behaviour::Status(503));
    create(&farm, "kept");
    flood(&farm, 2176);
    trim_until_gone(&mut farm, "demo");
    receiver.behave(Behaviour::Accept);
    receiver.accepted("\"kept\"");
    assert_eq!(column(&receiver.events(), "type"), ["project.created"]);
    trim_until_gone(&mut farm, "kept");
}

#[test]
fn a_refused_key_is_reported_and_replaced_without_losing_messages_or_showing_secrets() {
    let farm = Plan::default().agents(0).start();
    let (bot, ntfy, mail, slack) = (Telegram::start(), Ntfy::start(), MailServer::start(), Webhook::start());
    let channels = [
        ("telegram", bot.add_arguments(), Telegram::TOKEN, "refuses the key (http 401)"),
        (
            "ntfy",
            vec!["notify", "add", "ntfy", "--ask-key", "--url", &ntfy.url],
            Ntfy::TOKEN,
            "refuses the key (http 403)",
        ),
        ("email", mail.add_arguments(), MailServer::PASSWORD, "refuses the login (smtp 535)"),
        ("slack", words("notify add slack"), &slack.url, "refuses the key (http 403)"),
    ];
    let mut shown = String::new();
    slack.behave(Behaviour::Status(403));
    for (_, line, key, _) in &channels {
        let ran = farm
            .cli_with_input(&[line, &words("--events project.created")[..]].concat(), &format!("{key}x"))
            .ok();
        shown += &(ran.stdout + &ran.stderr);
    }
    create(&farm, "waits");
    for (name, _, _, why) in &channels {
        await_channel(&farm, name, |channel| {
            channel["failure"]["why"].to_string().to_lowercase().contains(why)
        });
        shown += &farm.cli(&["notify", "test", name]).refused(1, &[why]).stderr;
    }
    await_channel(&farm, "telegram", |channel| fails(channel, "answers_failure", "refuses the key"));
    let table = farm.cli(&words("notify list")).ok().stdout;
    assert_eq!(table.matches("failing for ").count(), 4, "{table}");

    slack.behave(Behaviour::Accept);
    mail.set_full(true);
    for (_, line, key, _) in &channels {
        farm.cli_with_input(line, key).refused(5, &["--replace"]);
        farm.cli_with_input(&[line, &words("--events project.created --replace")[..]].concat(), key).ok();
    }
    await_channel(&farm, "email", |channel| fails(channel, "failure", "SMTP 452"));
    mail.set_full(false);
    assert_eq!(mail.accepted("waits").header("Message-ID"), mail.mails()[0].header("Message-ID"));
    assert_eq!(slack.accepted("project waits").body, slack.requests()[0].body);
    assert_eq!(bot.message("project waits")["disable_notification"], true);
    assert_eq!(ntfy.message("project waits")["priority"], 2);
    for (name, ..) in &channels {
        await_channel(&farm, name, |channel| channel["state"] == "ok" && channel["delivered"] == 1);
    }
    farm.cli(&["notify", "test", "ntfy", "--message", "The release is out", "--priority", "urgent"]).ok();
    assert_eq!(ntfy.message("The release is out")["priority"], 5);

    let export = farm.cli(&words("cluster export")).ok().stdout;
    for field in ["secret_url", "secret_token", "secret_key"] {
        assert_eq!(export.matches(&format!("\"{field}\":\"left out\"")).count(), 4, "{field}");
    }
    for line in ["notify list -o json", "audit list -o json", "events --no-follow -o json"] {
        shown += &farm.cli(&words(line)).ok().stdout;
    }
    shown += &(table + &export + &fs::read_to_string(farm.path("logs/node.log")).unwrap());
    assert!(
        shown.contains("add_channel") && shown.contains("could not be delivered"),
        "the searched text includes the audit and the node's log"
    );
    for secret in [Telegram::TOKEN, Ntfy::TOKEN, MailServer::PASSWORD, Webhook::PATH, Webhook::BODY] {
        assert!(!shown.contains(secret), "{secret} is shown");
    }
}

#[test]
fn a_redirect_is_not_followed_and_bad_settings_are_refused() {
    let farm = Plan::default().agents(0).start();
    let (receiver, elsewhere) = (webhook(&farm, "moved", ""), Webhook::start());
    receiver.behave(Behaviour::Redirect(elsewhere.url.clone()));
    farm.cli(&words("notify test moved")).refused(1, &["redirects"]);
    assert_eq!((receiver.requests().len(), elsewhere.requests().len()), (1, 0));

    let url = &elsewhere.url;
    for (line, word) in [
        ("webhook --url file:///nothing".to_owned(), "https://"),
        (format!("webhook --url {url} --events question"), "no event"),
        (format!("webhook --url {url} --quiet-hours 22-7"), "22:00-07:00"),
        (format!("webhook --url {url} --quiet-hours 22:00-7:00 --time-zone Moon/Base"), "time zone"),
        (format!("webhook --url {url} --name a/b"), "letters"),
        (format!("webhook --url {url}{}", "x".repeat(2000)), "1024 bytes"),
        (format!("webhook --url {url} --ask-key"), "whsec_"),
        (format!("webhook --url {url} --buttons-for 8d"), "7 days"),
        (format!("telegram --url {url} --chat 42"), "not a bot token"),
        (format!("ntfy --url {url}/"), "topic"),
        ("email --url smtp://127.0.0.1:1 --to nobody".to_owned(), "not an e-mail address"),
    ] {
        farm.cli_with_input(&words(&format!("notify add {line}")), "key/..").refused(2, &[word]);
    }
    farm.cli(&words("notify remove nothing")).refused(3, &["no channel"]);
    let open =
        farm.cli(&words(&format!("notify add ntfy --url {url} -o json"))).ok().says(&["strangers may guess"]);
    let open = &open.items("ChannelList")[0];
    assert!(open["buttons_ms"] == 0 && open["text"] == "names", "{open}");
    for number in 2..16 {
        farm.cli(&words(&format!("notify add webhook --name n{number} --url {url}"))).ok();
    }
    farm.cli(&words(&format!("notify add webhook --url {url}"))).refused(6, &["at most 16"]);
}
