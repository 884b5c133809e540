//! The decisions by themselves, on one issue and its pull request.

mod ci;
mod corrections;
mod events;
mod evidence;
mod merge_checks;
mod merged;
mod plans;
mod readiness;
mod reports;
mod requests;
mod resting;
mod revisions;
mod sequences;
mod texts;
mod turns;
mod upkeep;

use std::sync::Arc;

use stratavore_forge::{Event, EventKind, PullRequest, Thread, ThreadId, Update, User};
use stratavore_model::forge::{ForgeLogin, ForgeRecord, ForgeRules};
use stratavore_model::{Millis, SecretBytes};

use crate::events::EventReader;
use crate::outbox::{Receipt, Write};
use crate::results::Outcome;
use crate::{Activity, Contribution, Facts, Orders, Session, Setting, Turn};

struct Scene {
    row: Contribution,
    setting: Setting,
    facts: Facts,
    /// The issue, and then the pull request.
    thread: Thread,
    comments: Vec<String>,
    /// Those of them that went to a pull request.
    on_pull_request: Vec<String>,
    updates: Vec<Update>,
}

fn comment(text: &str) -> EventKind {
    EventKind::Comment(text.into())
}

fn turn(answer: &str, statement: serde_json::Value) -> Turn {
    Turn {
        answer: Some(answer.into()),
        report: serde_json::from_value(serde_json::json!({"statement": statement})).unwrap(),
        ..Turn::default()
    }
}

fn told(orders: &Orders) -> String {
    orders.messages.iter().map(|message| message.text.as_str()).collect()
}

impl Scene {
    fn new() -> Self {
        let [kind, api_url, repository, git_url, default_branch, app_id] = Default::default();
        let key = SecretBytes::new(vec![1]);
        let login = ForgeLogin {
            kind,
            api_url,
            repository,
            git_url,
            default_branch,
            app_id,
            name: "bot".into(),
            secret_value: key.clone(),
        };
        let forge = ForgeRecord {
            project: "web".parse().unwrap(),
            login,
            rules: ForgeRules::default(),
            bot: "web-bot".parse().unwrap(),
            secret_key: key,
            since: 0,
            cursor: 0,
            problem: String::new(),
            failing_since: Millis(0),
            is_alarm: false,
            pokes: 0,
        };
        Self {
            row: Contribution::default(),
            setting: Setting {
                forge,
                base_branch: "main".into(),
                leavers: Vec::new(),
                web_url: None,
                preview_links: None,
            },
            facts: Facts::default(),
            thread: Thread {
                id: ThreadId::issue(1),
                title: "A wish".into(),
                labels: vec!["stratavore".into()],
                ..Thread::default()
            },
            comments: Vec::new(),
            on_pull_request: Vec::new(),
            updates: Vec::new(),
        }
    }

    fn labelled() -> Self {
        let mut scene = Self::new();
        scene.act("writer", EventKind::Labelled("stratavore".into()));
        scene
    }

    fn with_pull_request() -> Self {
        let mut scene = Self::labelled();
        scene.end_turn(Outcome::Published("c1".into()), turn("Made.", serde_json::json!({})));
        let request = PullRequest { head: "c1".into(), base: "main".into(), ..PullRequest::default() };
        scene.thread =
            Thread { id: ThreadId::pull_request(2), pull_request: Some(request), ..Thread::default() };
        scene
    }

    fn add(&mut self, login: &str, kind: EventKind) {
        let id = self.thread.events.len() as u64 + 1;
        self.thread.events.push(Event {
            id,
            by: User { login: login.into(), is_bot: false },
            at: id.cast_signed(),
            changed_at: id.cast_signed(),
            kind,
        });
    }

    fn reader(&self) -> EventReader<'_> {
        let mut reader = EventReader::new(&self.thread, &self.setting, &[Arc::new(self.row.clone())]);
        reader.trust.rights = ["writer", "owner", "bot"].map(|login| (login.into(), true)).into();
        reader
    }

    /// Reads the thread twice, which must do nothing twice.
    fn act(&mut self, login: &str, kind: EventKind) -> Orders {
        self.add(login, kind);
        for _ in 0..2 {
            let mut row = self.row.clone();
            self.reader().apply(&mut row, 0);
            self.row = row;
        }
        self.step()
    }

    fn session(&mut self) -> &mut Session {
        self.facts.session.get_or_insert_default()
    }

    /// Carries out the orders, and writes all that is due.
    fn step(&mut self) -> Orders {
        let orders = self.row.advance(&self.facts, &self.setting, None);
        self.row.revision += 1;
        if orders.run.is_some() {
            self.row.session = Some(uuid::Uuid::nil());
            let turns = self.session().turns + 1;
            *self.session() = Session {
                turns,
                is_live: true,
                is_woken: true,
                is_last_run_woken: true,
                is_guarded: true,
                has_model: true,
                ..Session::default()
            };
        }
        while let Some(write) = self.row.next_write(&self.setting) {
            match &write {
                Write::Comment(new) if new.key != "status" => {
                    self.comments.push(new.text.clone());
                    if self.row.pull_request() == Some(new.thread) {
                        self.on_pull_request.push(new.text.clone());
                    }
                    self.add("bot", comment(&new.text));
                }
                Write::EditComment(edit) => {
                    let marker = crate::marker::marker(&self.row.id, &edit.key);
                    let old = self.comments.iter_mut().find(|text| text.contains(&marker));
                    old.unwrap().clone_from(&edit.text);
                }
                Write::Update(update) => self.updates.push(update.clone()),
                _ => {}
            }
            self.row.wrote(&write, &Receipt { id: 2, ..Receipt::default() }, &self.setting, 0);
            self.row.advance(&self.facts, &self.setting, None);
        }
        orders
    }

    fn end_run(&mut self, activity: Activity) {
        *self.session() =
            Session { activity, is_live: false, is_woken: false, question: None, ..self.session().clone() };
    }

    fn end_turn(&mut self, outcome: Outcome, turn: Turn) -> Orders {
        self.end_run(Activity::Done);
        let session = self.session().clone();
        self.row.examined((&session, 0), outcome, &turn, 0);
        self.step()
    }

    fn state(&self) -> &'static str {
        self.row.status.state.as_str()
    }
}
