//! Compiles every .proto file without protoc and keeps the descriptor set for gRPC reflection.

use std::path::Path;

use protox::prost_reflect::prost_types::{FileDescriptorSet, MethodDescriptorProto};

/// Services of `stratavore.v1` that are not part of the users' API. They have hand-written handlers.
const NOT_API: [&str; 2] = ["JoinService", "PeerService"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A profile gives all of our crates the same level, except a few that tests depend on.
    println!("cargo:rustc-env=STRATAVORE_OPT_LEVEL={}", std::env::var("OPT_LEVEL")?);
    let root = Path::new("proto");
    let mut files = Vec::new();
    for dir in ["proto/stratavore/v1", "proto/stratavore/raft/v1"] {
        println!("cargo:rerun-if-changed={dir}");
        let Ok(entries) = std::fs::read_dir(dir) else { continue };
        for entry in entries {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == "proto") {
                println!("cargo:rerun-if-changed={}", path.display());
                files.push(path);
            }
        }
    }
    files.sort();
    let descriptors = protox::compile(&files, [root])?;
    let out = std::env::var("OUT_DIR")?;
    std::fs::write(Path::new(&out).join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    std::fs::write(Path::new(&out).join("api_services.rs"), api_services(&descriptors))?;
    // Few summaries have an assessment, and every one would be as large.
    tonic_prost_build::configure()
        .boxed(".stratavore.v1.TaskReport.assessment")
        .boxed(".stratavore.v1.TaskReport.setup")
        .boxed(".stratavore.v1.SessionSummary.setup_origin")
        .boxed(".stratavore.v1.SessionSpec.setup")
        .boxed(".stratavore.v1.SessionSummary.change")
        .boxed(".stratavore.v1.Session.change")
        .boxed(".stratavore.v1.SessionSpec.action")
        .boxed(".stratavore.v1.LaunchRunnersRequest.action")
        .btree_map(".")
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}

/// Generates the source of the macro `api_services!`, from which the node generates its request handlers.
fn api_services(descriptors: &FileDescriptorSet) -> String {
    let files = descriptors.file.iter().filter(|file| file.package() == "stratavore.v1");
    let mut list = String::new();
    for service in files.flat_map(|file| &file.service).filter(|service| !NOT_API.contains(&service.name())) {
        let methods = |streams: (bool, bool)| -> String {
            let all = service.method.iter();
            all.filter(|method| (method.client_streaming(), method.server_streaming()) == streams)
                .map(signature)
                .collect()
        };
        let (name, module) = (service.name(), snake_case(service.name()));
        let [unary, streaming, duplex] = [(false, false), (false, true), (true, true)].map(methods);
        list += &format!(
            "{module}_server::{name} in {name}Server unary {{{unary}}} streaming {{{streaming}}} duplex {{{duplex}}}\n"
        );
    }
    format!(
        "/// Calls the given macro with every service of the API and its methods, by the names of tonic's code.\n\
         #[macro_export]\nmacro_rules! api_services {{ ($with:ident) => {{ $with! {{\n{list}}} }}; }}\n"
    )
}

/// Formats one method as `method(Request) -> Response,`. A streamed response is followed by `as` and the name of the stream's associated
/// type in tonic's service trait.
fn signature(method: &MethodDescriptorProto) -> String {
    let [request, response] =
        [method.input_type(), method.output_type()].map(|path| path.trim_start_matches(".stratavore.v1."));
    let stream =
        if method.server_streaming() { format!(" as {}Stream", method.name()) } else { String::new() };
    format!("\n{}({request}) -> {response}{stream},", snake_case(method.name()))
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
