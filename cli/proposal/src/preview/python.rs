//! Finds the server of a Django, Flask or FastAPI application.

use super::{PreviewServer, Role};
use crate::pattern::{file_name, is_in, mentions};
use crate::shell::{is_name, quote};
use crate::tree::Dir;

const MODULES: [&str; 8] =
    ["app", "main", "wsgi", "server", "app/main", "app/__init__", "src/app", "src/main"];
const SEED_MODULES: [&str; 6] =
    ["seed", "seeds", "app/seed", "scripts/seed", "initial_data", "app/initial_data"];
/// The words in the name of a command or a fixture that loads sample data.
const SEED_WORDS: &str = "seed* demo* sample* populate* initial";

/// `python` is the command that starts the interpreter.
pub(super) fn server(dir: Dir<'_>, python: &str) -> Option<PreviewServer> {
    django(dir, python).or_else(|| MODULES.into_iter().find_map(|path| flask_or_fastapi(dir, python, path)))
}

fn django(dir: Dir<'_>, python: &str) -> Option<PreviewServer> {
    // A reusable app has a project only for its tests or as an example.
    let own_files = || dir.files().filter(|path| !is_in(path, "test*/* example*/* demo*/* sandbox/* -*"));
    own_files().find(|path| is_in(path, "*wsgi.py *asgi.py"))?;
    let file =
        own_files().find(|path| is_in(path, "manage.py */manage.py") && path.matches('/').count() < 2)?;
    let manage = format!("{python} {}", quote(file));
    let seed_among = |patterns: &str| {
        own_files().filter(|path| is_in(path, patterns) && !is_in(path, "*/test*/*")).find_map(|path| {
            let (stem, _) = file_name(path).split_once('.')?;
            (mentions(stem, SEED_WORDS) && !mentions(stem, "delete remove clear clean reset"))
                .then(|| quote(stem))
        })
    };
    let seed = seed_among("*/management/commands/*.py")
        .or_else(|| seed_among("*/fixtures/*.json */fixtures/*.yaml").map(|name| format!("loaddata {name}")));
    let steps =
        ["migrate --noinput".to_owned()].into_iter().chain(seed).map(|step| format!("{manage} {step}"));
    Some(
        PreviewServer::new(Role::BackEnd, dir, format!("{manage} runserver --noreload $PORT"), 8000)
            .prepared_by(steps),
    )
}

fn flask_or_fastapi(dir: Dir<'_>, python: &str, path: &str) -> Option<PreviewServer> {
    let text = dir.text(&format!("{path}.py"));
    let module = path.trim_end_matches("/__init__").replace('/', ".");
    let instance_of = |class: &str| {
        let mut assignments = text.lines().filter_map(|line| line.split_once(" = "));
        assignments.find(|(name, value)| is_name(name) && value.starts_with(class)).map(|(name, _)| name)
    };
    let alembic = dir.has("alembic.ini").then(|| format!("{python} -m alembic upgrade head"));
    let seed = SEED_MODULES.into_iter().find(|name| dir.has(&format!("{name}.py")));
    let seed = seed.map(|name| format!("{python} -m {}", name.replace('/', ".")));
    if let Some(name) = instance_of("FastAPI(") {
        let run = format!("{python} -m uvicorn {module}:{name} --port $PORT");
        return Some(
            PreviewServer::new(Role::BackEnd, dir, run, 8000).prepared_by(alembic.into_iter().chain(seed)),
        );
    }
    let has_factory = text.contains("def create_app(") && text.contains("Flask(");
    if !has_factory && instance_of("Flask(").is_none() {
        return None;
    }
    let flask = format!("{python} -m flask --app {module}");
    let migrate = dir.has("migrations/alembic.ini").then(|| format!("{flask} db upgrade")).or(alembic);
    let has_seed_command = text.replace('\'', "\"").contains("cli.command(\"seed\")");
    let seed = has_seed_command.then(|| format!("{flask} seed")).or(seed);
    let server = PreviewServer::new(Role::BackEnd, dir, format!("{flask} run --port $PORT"), 5000);
    Some(server.prepared_by(migrate.into_iter().chain(seed)))
}
