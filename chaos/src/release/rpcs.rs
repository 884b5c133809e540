//! Lists a node's RPC methods, messages and field numbers through gRPC reflection, so that compatibility tests can
//! compare releases. The messages include stored records and the protocol between nodes and agents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail};
use bytes::Bytes;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use tonic::transport::Channel;

use crate::api;

const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";

/// The agent protocol's file. It declares no service, so it must be requested by name.
const AGENT_PROTO: &str = "stratavore/v1/agent.proto";

/// A reflection request. Exactly one field is set.
#[derive(Clone, PartialEq, Message)]
struct ReflectionRequest {
    #[prost(string, optional, tag = "3")]
    file: Option<String>,
    #[prost(string, optional, tag = "4")]
    file_with: Option<String>,
    #[prost(string, optional, tag = "7")]
    services: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ReflectionResponse {
    #[prost(message, optional, tag = "4")]
    files: Option<Files>,
    #[prost(message, optional, tag = "6")]
    services: Option<Services>,
}

#[derive(Clone, PartialEq, Message)]
struct Files {
    #[prost(bytes = "vec", repeated, tag = "1")]
    descriptors: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct Services {
    #[prost(message, repeated, tag = "1")]
    service: Vec<Service>,
}

#[derive(Clone, PartialEq, Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
}

/// Returns one line per method, field and enum value, from the node named in the context file (a saved login).
///
/// # Errors
/// When the node does not answer.
pub(super) async fn known(context: &Path) -> anyhow::Result<BTreeSet<String>> {
    let channel = api::connect(context).await?;
    let services =
        ask(&channel, ReflectionRequest { services: Some("*".to_owned()), ..ReflectionRequest::default() })
            .await?;
    let services = services.services.context("no list of services")?.service;
    let mut files = BTreeMap::new();
    for service in services.iter().filter(|service| service.name.starts_with("stratavore.")) {
        let request =
            ReflectionRequest { file_with: Some(service.name.clone()), ..ReflectionRequest::default() };
        collect(&channel, request, &mut files).await?;
    }
    collect(
        &channel,
        ReflectionRequest { file: Some(AGENT_PROTO.to_owned()), ..ReflectionRequest::default() },
        &mut files,
    )
    .await?;
    if files.is_empty() {
        bail!("the node names no service of its own");
    }
    Ok(files.values().flat_map(of_file).collect())
}

/// Adds the requested file and its transitive imports to `files`.
async fn collect(
    channel: &Channel,
    request: ReflectionRequest,
    files: &mut BTreeMap<String, FileDescriptorProto>,
) -> anyhow::Result<()> {
    let mut pending = vec![request];
    while let Some(request) = pending.pop() {
        let answer = ask(channel, request.clone()).await?;
        for bytes in answer.files.with_context(|| format!("no file for {request:?}"))?.descriptors {
            let file = FileDescriptorProto::decode(bytes.as_slice())?;
            let ours = |name: &&String| name.starts_with("stratavore/") && !files.contains_key(*name);
            let imports = file.dependency.iter().filter(ours);
            pending.extend(
                imports.map(|name| ReflectionRequest {
                    file: Some(name.clone()),
                    ..ReflectionRequest::default()
                }),
            );
            files.insert(file.name().to_owned(), file);
        }
    }
    Ok(())
}

/// Sends one reflection request. The RPC is streaming, but a stream of one request is encoded like a unary call.
async fn ask(channel: &Channel, request: ReflectionRequest) -> anyhow::Result<ReflectionResponse> {
    let answer = api::call(channel.clone(), REFLECTION, Bytes::from(request.encode_to_vec())).await?;
    Ok(ReflectionResponse::decode(answer)?)
}

fn of_file(file: &FileDescriptorProto) -> Vec<String> {
    let package = file.package();
    let mut lines = Vec::new();
    for service in &file.service {
        for method in &service.method {
            let stream = |is_streaming: bool| if is_streaming { "stream " } else { "" };
            lines.push(format!(
                "{package}.{}.{}({}{}) {}{}",
                service.name(),
                method.name(),
                stream(method.client_streaming()),
                method.input_type().trim_start_matches('.'),
                stream(method.server_streaming()),
                method.output_type().trim_start_matches('.'),
            ));
        }
    }
    file.enum_type.iter().for_each(|found| of_enum(package, found, &mut lines));
    file.message_type.iter().for_each(|found| of_message(package, found, &mut lines));
    lines
}

fn of_enum(within: &str, found: &EnumDescriptorProto, lines: &mut Vec<String>) {
    let value = |value: &prost_types::EnumValueDescriptorProto| {
        format!("{within}.{} {} = {}", found.name(), value.name(), value.number())
    };
    lines.extend(found.value.iter().map(value));
}

fn of_message(within: &str, found: &DescriptorProto, lines: &mut Vec<String>) {
    let name = format!("{within}.{}", found.name());
    lines.extend(found.field.iter().map(|field| of_field(&name, field)));
    found.enum_type.iter().for_each(|inner| of_enum(&name, inner, lines));
    found.nested_type.iter().for_each(|inner| of_message(&name, inner, lines));
}

fn of_field(message: &str, field: &FieldDescriptorProto) -> String {
    let repeated = if field.label() == Label::Repeated { "repeated " } else { "" };
    let kind = match field.r#type() {
        Type::Message | Type::Enum => field.type_name().trim_start_matches('.').to_owned(),
        plain => plain.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    format!("{message} {} = {}: {repeated}{kind}", field.name(), field.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proto_files_yield_lines_for_methods_fields_and_enum_values() {
        let set = prost_types::FileDescriptorSet::decode(stratavore_proto::DESCRIPTORS).unwrap();
        let lines: BTreeSet<String> = set.file.iter().flat_map(of_file).collect();
        for line in [
            "stratavore.v1.RunnerService.WatchRunners(stratavore.v1.WatchRunnersRequest) stream stratavore.v1.WatchRunnersResponse",
            "stratavore.v1.LaunchRunnersRequest request_id = 1: string",
            "stratavore.v1.RunnerState RUNNER_STATE_UNSPECIFIED = 0",
        ] {
            assert!(lines.contains(line), "no {line:?} in {lines:#?}");
        }
    }
}
