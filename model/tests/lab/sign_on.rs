//! People who come in by single sign-on.

use stratavore_model::command::{AccountCheck, DecideLogin, RecordAccountCheck, RecordCommandLine, SignIn};
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::identity::sign_on::{CommandLine, LoginDecision, ProviderAccount};
use stratavore_model::{Actor, Command, DAY_MS, Rejected, Reply, SecretBytes};

use super::Lab;

pub(crate) fn account(subject: &str, login: &str, role: Option<UserRole>) -> ProviderAccount {
    ProviderAccount {
        issuer: "https://git.example".into(),
        subject: subject.into(),
        login: Some(login.into()),
        email: Some("same@example.invalid".into()),
        roles: Roles { global: role, ..Roles::default() },
    }
}

impl Lab {
    fn as_live_node(&mut self, command: Command) -> Result<Reply, Rejected> {
        let node = self.state.nodes().find(|node| !node.removed).unwrap().id;
        self.apply(Actor::Node(node), None, command).reply.into_result()
    }

    /// Each byte of the cookie's hash is `browser`.
    pub(crate) fn sign_in(&mut self, account: ProviderAccount, browser: u8) -> Result<Actor, Rejected> {
        let key = [browser; 32];
        let secret_token = Some(SecretBytes::new(vec![browser]));
        let sign_in = SignIn { account, secret_token, key, device_name: "Firefox".into(), replaces: None };
        self.as_live_node(Command::SignIn(sign_in.into()))
            .map(|_| self.state.key(&key).unwrap().identity.clone())
    }

    pub(crate) fn check_command(&self, user: &str, check: AccountCheck) -> Command {
        let user = user.parse().unwrap();
        let revision = self.state.user(&user).unwrap().sign_on.as_ref().unwrap().revision;
        let secret_token = Some(SecretBytes::new(b"rotated".into()));
        Command::RecordAccountCheck(
            RecordAccountCheck { user, revision, secret_token, check, grace_ms: DAY_MS }.into(),
        )
    }

    pub(crate) fn check_account(&mut self, user: &str, check: AccountCheck) {
        self.as_live_node(self.check_command(user, check)).unwrap();
    }

    pub(crate) fn decide_login(
        &mut self,
        browser: u8,
        decision: Option<LoginDecision>,
    ) -> Result<Reply, Rejected> {
        let browser = [browser; 32];
        let person = self.state.key(&browser).unwrap().identity.clone();
        self.apply(person, None, Command::DecideLogin(DecideLogin { browser, code: "CODE".into(), decision }))
            .reply
            .into_result()
    }

    pub(crate) fn record_command_line(&mut self, key: u8) {
        let command_line = CommandLine { spki: [key; 32], name: "laptop".into() };
        self.as_live_node(Command::RecordCommandLine(RecordCommandLine {
            code: "CODE".into(),
            command_line,
        }))
        .unwrap();
    }

    pub(crate) fn log_in(&mut self, browser: u8, key: u8) {
        self.decide_login(browser, None).unwrap();
        self.record_command_line(key);
        self.decide_login(browser, Some(LoginDecision::Confirmed)).unwrap();
    }
}
