//! How single sign-on is stored.

use stratavore_model::command::AccountCheck;
use stratavore_model::identity::sign_on::{
    CommandLine, LoginDecision, PendingLogin, ProviderAccount, SignOn,
};
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message, numbered, scalar};

message!(ProviderAccount as ProviderAccount { issuer, subject, login, email, roles });
message!(SignOn as SignOn {
    account, added_roles, secret_token, confirmed_at: confirmed_at_ms, revision, command_lines, pending_login
});
message!(CommandLine as CommandLine { spki, name });
message!(PendingLogin as PendingLogin { code, expires_at: expires_at_ms, command_line, decision });
numbered!(LoginDecision as LoginDecision, "decision on a login", [Confirmed, Refused]);
choice!(
    AccountCheck as pb::record_account_check::Check,
    "check of an account",
    [Found, Refused, Unanswered, Expired]
);
