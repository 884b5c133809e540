//! Tests answering an agent's question with the buttons in Telegram and ntfy notifications.

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::receivers::{Ntfy, Telegram};
use stratavore_chaos::sessions::SessionFarm;

use super::{
    HOSTILE, ask_to_run, assert_harmless, await_channel, column, fails, trusting_loopback, webhook, words,
};
use crate::roles::person;

#[test]
fn a_telegram_button_works_once_in_its_own_chat_and_through_the_death_of_the_leader() {
    let mut farm = SessionFarm::start(Plan::default().nodes(3), 1);
    let bot = Telegram::start();
    farm.cli_with_input(&bot.add_arguments(), Telegram::TOKEN).ok();
    // The same bot for another chat.
    let group =
        format!("notify add telegram --name group --chat -7 --personal --events ends --url {}", bot.url);
    farm.cli_with_input(&words(&group), Telegram::TOKEN).ok();
    let session = farm.asking_script();
    let id = farm.ask(&session, "one");
    let message = bot.question("echo one");

    let (allow, deny) = (Telegram::data(&message, "allow"), Telegram::data(&message, "deny"));
    let in_chat = |chat: i64| serde_json::json!({"chat": {"id": chat}, "message_id": 1});
    let stranger = bot.press_with(&in_chat(43), &allow);
    let forged = format!("{}{}", &allow[..20], &deny[20..]);
    for (chat, data) in [(42, forged.as_str()), (42, &id), (42, ""), (-7, &allow)] {
        assert_eq!(
            bot.outcome(&bot.press_with(&in_chat(chat), data)),
            "Not answered: this button is not valid."
        );
    }
    assert!(bot.outcomes(&stranger).is_empty());
    assert_eq!(farm.question(&id)["state"], "open");

    bot.set_away(true);
    await_channel(&farm, "telegram", |channel| fails(channel, "answers_failure", "HTTP 502"));
    let (first, second) = (bot.press(&message, "allow"), bot.press(&message, "deny"));
    let leader = farm.leader();
    farm.kill_node_at(leader);
    farm.await_another_leader(leader);
    bot.set_repeating(true);
    bot.set_away(false);
    eventually_true("the button presses to be delivered twice", SOON * 2, || {
        bot.outcomes(&second).len() >= 2
    });
    bot.set_repeating(false);
    assert!(bot.outcomes(&first).iter().all(|said| said == "Answered: allow"), "{:?}", bot.outcomes(&first));
    assert!(
        bot.outcome(&second).starts_with("Not answered") && bot.outcome(&second).contains("(message): allow")
    );
    farm.went_on_once(&session, &id, "one");
    assert_eq!(farm.question(&id)["answered_through"], "message");
    await_channel(&farm, "telegram", |channel| channel["state"] == "ok");
}

#[test]
fn a_telegram_reply_becomes_the_answer_text_and_a_truncated_command_has_no_allow_button() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let bot = Telegram::start();
    farm.cli_with_input(&bot.add_arguments(), Telegram::TOKEN).ok();
    let session = farm.asking_script();

    let id = ask_to_run(&farm, &session, HOSTILE);
    let message = bot.question(&id);
    let shown: Vec<_> = text(&message, "text").encode_utf16().collect();
    let [offset, length] =
        ["offset", "length"].map(|field| message["entities"][1][field].as_u64().unwrap() as usize);
    assert_eq!(
        String::from_utf16(&shown[offset..offset + length]).unwrap(),
        text(&farm.question(&id), "text")
    );
    assert!(message["parse_mode"].is_null() && message["entities"][1]["type"] == "pre", "{message}");
    assert!(text(&message, "text").contains("<b>&amp;</b> <!channel>"), "{message}");
    assert_harmless(&text(&message, "text"));
    bot.reply(&message, "not <b>this</b>\nbut that");
    bot.message("Answered: deny, with your text");
    let answered = farm.question(&id);
    assert!(
        answered["choice"] == "deny" && answered["answer_text"] == "not <b>this</b>\nbut that",
        "{answered}"
    );
    bot.reply(&message, "again");
    bot.message("Not answered: this answer does not count");
    // The agent gets the text as its next message, which the scripted agent treats as a command.
    let next = farm.await_question(&session, "but that");
    farm.cli(&["inbox", "answer", &next, "deny"]).ok();
    farm.await_session(&session, "idle", |session| session["state"] == "idle");

    let id = ask_to_run(&farm, &session, "echo granted");
    let message = bot.question(&id);
    assert!(text(&message, "text").contains("Reply yes to allow"), "{message}");
    bot.reply(&message, "Yes");
    bot.message("Answered: allow");
    farm.await_session(&session, "idle", |session| session["state"] == "idle");

    let id = ask_to_run(&farm, &session, &format!(": {}; echo unseen", "x".repeat(3500)));
    let message = bot.question(&id);
    assert_eq!(Telegram::labels(&message), ["deny"]);
    assert!(text(&message, "text").contains("This is only the beginning"));
    farm.cli(&["kill", &session]).ok();
    assert!(bot.outcome(&bot.press(&message, "deny")).contains("the session has ended or moved"));
}

#[test]
fn buttons_stop_working_after_expiry_channel_replacement_or_loss_of_the_role() {
    let farm = SessionFarm::start(trusting_loopback(), 1);
    let session = farm.asking_script();
    let group = Telegram::start();
    let line = format!("notify add telegram --name group --chat -7 --url {}", group.url);
    farm.cli_with_input(&words(&line), Telegram::TOKEN).ok();
    let [brief, replaced, guests, names_only] = [(); 4].map(|()| Telegram::start());
    let add = |bot: &Telegram, options: &str| {
        farm.cli_with_input(&[bot.add_arguments(), words(options)].concat(), Telegram::TOKEN).ok();
    };
    add(&brief, "--name brief --buttons-for 1ms");
    add(&replaced, "--name replaced");
    add(&names_only, "--name shy --text names");
    let guest = person(&farm, "guest", "--as developer --project web");
    let line = [guests.add_arguments(), vec!["--everybody"]].concat();
    farm.with_input(&farm.cli_command_as(&guest, &line), Telegram::TOKEN).ok();
    let reminded = webhook(&farm, "reminded", "--remind-after 1s");
    let id = farm.ask(&session, "one");

    let message = group.message("echo one");
    assert!(Telegram::labels(&message).is_empty() && !text(&message, "text").contains("Reply"), "{message}");
    let message = names_only.message("wants to use");
    assert!(Telegram::labels(&message).is_empty() && !text(&message, "text").contains("echo"), "{message}");
    let messages = [&brief, &replaced, &guests].map(|bot| bot.question("echo one"));
    // A second has passed by then, so the buttons of the channel `brief` have expired.
    assert_eq!(reminded.accepted("Still waiting").json()["data"]["events"][0]["question"]["id"], id.as_str());
    let seen = std::time::Instant::now();
    add(&replaced, "--name replaced --replace");
    farm.cli(&words("users set guest --as viewer --project web")).ok();
    std::thread::sleep(std::time::Duration::from_millis(1100).saturating_sub(seen.elapsed()));
    for ((bot, why), message) in
        [(&brief, "too old"), (&replaced, "not valid"), (&guests, "role developer")].iter().zip(&messages)
    {
        let said = bot.outcome(&bot.press(message, "allow"));
        assert!(said.starts_with("Not answered") && said.contains(why), "{said}");
    }
    assert_eq!(farm.question(&id)["state"], "open");

    farm.cli(&["inbox", "answer", &id, "allow"]).ok();
    farm.went_on_once(&session, &id, "one");
    farm.ask(&session, "two");
    let message = guests.message("has a question");
    assert!(Telegram::labels(&message).is_empty() && !text(&message, "text").contains("echo"), "{message}");
    reminded.accepted("echo two");
    assert_eq!(
        column(&reminded.events()[..3], "type"),
        ["question.opened", "-", "question.opened"],
        "one reminder"
    );
    run(&mut farm.cli_command_as(&guest, &words("notify remove telegram"))).ok();
}

#[test]
fn an_ntfy_button_answers_through_the_reply_topic() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let ntfy = Ntfy::start();
    farm.cli_with_input(
        &["notify", "add", "ntfy", "--personal", "--ask-key", "--url", &ntfy.url],
        Ntfy::TOKEN,
    )
    .ok();
    let session = farm.asking_script();
    let id = ask_to_run(&farm, &session, &format!("{HOSTILE}; echo one >>went-on"));
    let message = ntfy.message(&id);
    assert!(
        message["priority"] == 4 && message["tags"][0] == "question" && message["markdown"].is_null(),
        "{message}"
    );
    assert!(text(&message, "message").starts_with(&text(&farm.question(&id), "text")), "{message}");
    assert_harmless(&text(&message, "message"));
    assert!(!message.to_string().contains(Ntfy::TOKEN));

    let action = |label: &str| {
        message["actions"].as_array().unwrap().iter().find(|action| action["label"] == label).unwrap()
    };
    let mut forged = action("deny").clone();
    forged["body"] =
        format!("{}{}", &text(&forged, "body")[..20], &text(action("allow"), "body")[20..]).into();
    ntfy.press(&forged);
    ntfy.press(action("allow"));
    ntfy.message("Answered: allow");
    farm.went_on_once(&session, &id, "one");

    ntfy.cut();
    eventually_true("the node to subscribe again", SOON, || ntfy.subscriptions().len() >= 2);
    ntfy.press(action("deny"));
    ntfy.message("Not answered: this answer does not count");
    assert_eq!(ntfy.subscriptions(), ["all", "m1"]);
    assert_eq!(
        ntfy.published().len(),
        3,
        "the forged button press must get no reply: {:#?}",
        ntfy.published()
    );
}
