//! `stratavore-agent` is the host agent: the daemon that supervises the runners of one host. The same executable also serves as
//! several helper processes. The first command-line argument selects the helper:
//!
//! - A *shim* owns one runner's terminal, and keeps running if the host agent exits.
//! - The *zygote* is a small process that forks the shims.
//! - One *entry point* starts a session's coding agent, such as Claude Code. Another entry point serves `stratavore exec`,
//!   which runs a user's command in a session's working directory.
//! - The *hook* is run by a coding agent that has a question for a person. It passes the question on to the cluster.
//! - The *proxy* forwards the runners' requests to the provider of an AI model.
//! - A *worker* reads and writes a runner's files for the host agent, if that runner is isolated.
//! - The *init* is the first process of a sandbox. The entry point that has started it stays outside, as its *warden*.
//! - A sandbox's Docker engine has an init too, and an *activator*, which starts dockerd.
//! - The *builder* runs a tree's setup in a sandbox, for a session or ahead of one.

use std::process::ExitCode;

use stratavore_agent::isolation;
use stratavore_agent::sessions::{entrypoint, proxy, worker};

fn main() -> ExitCode {
    // Select the helper before any setup: a shim must stay single-threaded, and must not start an async runtime, a logger or an
    // argument parser.
    let command = std::env::args_os().nth(1).unwrap_or_default();
    if command == "shim" {
        stratavore_agent::shim::main();
    }
    if command == stratavore_agent::shim::zygote::SUBCOMMAND {
        stratavore_agent::shim::zygote::main();
    }
    if command == isolation::SESSION {
        return entrypoint::run_session();
    }
    if command == stratavore_adapter::questions::HOOK_SUBCOMMAND {
        stratavore_adapter::questions::run_hook(&Vec::from_iter(std::env::args_os().skip(2)));
        return ExitCode::SUCCESS;
    }
    if command == proxy::SUBCOMMAND {
        return proxy::main();
    }
    // *Isolated* means that the user's command runs under a different Unix account than the host agent.
    if command == isolation::EXEC || command == isolation::EXEC_ISOLATED {
        return entrypoint::exec_user_command(command == isolation::EXEC_ISOLATED);
    }
    if command == isolation::EXEC_SANDBOXED {
        return stratavore_agent::sessions::sandboxes::exec_user_command();
    }
    if command == isolation::INIT {
        return isolation::init::main();
    }
    if command == isolation::REDIRECT {
        return isolation::redirection::main();
    }
    if command == isolation::DOCKER_INIT {
        return isolation::docker::init::main();
    }
    if command == isolation::DOCKER_ACTIVATOR {
        return isolation::docker::activator::main();
    }
    if command == isolation::EXEC_INSIDE {
        return entrypoint::exec_in_new_session();
    }
    if command == isolation::BUILD {
        return isolation::setup::builder::main();
    }
    if command == isolation::DELIVER {
        return isolation::setup::delivery::main();
    }
    if command == isolation::WARM {
        return stratavore_agent::sessions::environments::warm_main();
    }
    if command == isolation::COMMIT {
        return stratavore_agent::sessions::work::commit_main();
    }
    if command == isolation::CHECK {
        return stratavore_agent::sessions::work::check_main();
    }
    if command == isolation::TRY {
        return stratavore_agent::sessions::work::try_main();
    }
    if command == isolation::PURGE {
        return isolation::purge::main();
    }
    if command == isolation::WORKER {
        return worker::main();
    }
    stratavore_agent::main()
}
