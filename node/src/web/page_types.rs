//! Generates the page's TypeScript types from the OpenAPI document, and checks that the page has the current ones.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::{PREFIX, openapi};

/// The methods that the page calls.
const METHODS: &str = "AnswerQuestion CreateProject ExplainRunner GetBill GetConversation GetDiff GetOverview GetQuestion
    GetRunner GetScreen GetSession GetSessionCosts ListTests GetStatus KillRunners LaunchRunners ListAudit ListBudgets
    ListCodingAgents ListHosts ListLimits ListProjects ListQuestions ListSecrets RestartRunner SendInput SetSecret
    SetProvider RemoveProvider
    GetSetup StartSetup
    StartTask ContinueTask ArchiveSession DeleteSession GetPrices ListBranches ListSessions
    AcceptTask ChooseAttempt GetOutcomes ListAttempts ListForges ListMessages ListProfiles PublishSession WithdrawMessage
    AddChannel ListChannels ListDevices ListUsers RemoveChannel RemoveDevice TestChannel UseStore
    ClearEnvironments ListEnvironments ListPools ListPreviews ListPulls ListSchedules RemoveSchedule ResolveLaunch UpdateProject
    ListDestinations SetBudget ResetBudget SetQuota SetHostCordon DrainHost DeclareHostDead RemoveHost CreateToken SetRoles
    RemoveUser RemoveProject ConnectForge DisconnectForge SetRunnerPause ListTokens RevokeToken";

/// Schemas that the page reads from something else than these methods.
const FURTHER_SCHEMAS: [&str; 1] = ["Roles"];

struct Generator<'a> {
    schemas: &'a Value,
    /// The body of each interface, by its name.
    interfaces: BTreeMap<String, String>,
}

impl Generator<'_> {
    fn type_of(&mut self, schema: &Value) -> String {
        if let Some(reference) = schema["$ref"].as_str() {
            return self.interface(reference.rsplit('/').next().unwrap());
        }
        match (schema["type"].as_str().unwrap(), schema["enum"].as_array()) {
            (_, Some(names)) => {
                format!("({})", Vec::from_iter(names.iter().map(Value::to_string)).join(" | "))
            }
            ("array", _) => format!("{}[]", self.type_of(&schema["items"])),
            ("object", _) => format!("Record<string, {}>", self.type_of(&schema["additionalProperties"])),
            ("integer", _) => "number".into(),
            (same, _) => same.into(),
        }
    }

    /// Adds the interface of a schema, with all that it refers to, and returns its name.
    fn interface(&mut self, schema_name: &str) -> String {
        let (name, schemas) = (schema_name.replace('.', ""), self.schemas);
        if !self.interfaces.contains_key(&name) {
            // Reserved first, because a message can contain itself.
            self.interfaces.insert(name.clone(), String::new());
            let fields = BTreeMap::from_iter(schemas[schema_name]["properties"].as_object().unwrap());
            let lines = fields.into_iter().map(|(field, schema)| {
                let mark = if schema["x-absent-if-unset"] == true { "?" } else { "" };
                format!("  {field}{mark}: {};\n", self.type_of(schema))
            });
            let body = Vec::from_iter(lines).concat();
            self.interfaces.insert(name.clone(), body);
        }
        name
    }
}

fn generate() -> String {
    let document: Value = serde_json::from_slice(&openapi::document()).unwrap();
    let mut generator =
        Generator { schemas: &document["components"]["schemas"], interfaces: BTreeMap::new() };
    for (table, pointer) in [("Requests", "/requestBody"), ("Answers", "/responses/200")] {
        let lines = METHODS.split_whitespace().map(|method| {
            let body = document["paths"][format!("{PREFIX}rpc/{method}")]["post"].pointer(pointer).unwrap();
            format!("  {method}: {};\n", generator.type_of(&body["content"]["application/json"]["schema"]))
        });
        let body = Vec::from_iter(lines).concat();
        generator.interfaces.insert(table.into(), body);
    }
    for name in FURTHER_SCHEMAS {
        generator.interface(name);
    }
    let header = "// Generated from the OpenAPI document by node/src/web/page_types.rs: `make manual`. The .proto files describe each field.\n";
    let interfaces =
        generator.interfaces.iter().map(|(name, body)| format!("\nexport interface {name} {{\n{body}}}\n"));
    header.to_owned() + &Vec::from_iter(interfaces).concat()
}

#[test]
fn the_pages_types_are_those_of_the_openapi_document() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("ui/src/api/types.ts");
    if std::env::var_os("STRATAVORE_WRITE_MANUAL").is_some() {
        std::fs::write(&path, generate()).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == generate(), "the API has changed: run `make manual`");
}
