use super::*;

const PAGE: (&str, &str) = ("index.html", "");
const VITE: &str = r#"{"scripts": {"dev": "vite", "build": "vite build"}}"#;
const NONE: &str = "!preview:";

#[test]
fn a_node_server_runs_with_its_package_manager_and_port() {
    for (name, script, file, expected) in [
        ("dev", "vite", "index.html", "command: npm run dev -- --port $PORT port: 5173"),
        ("dev", "vite --port=4000", "index.html", "command: npm run dev port: 4000"),
        ("dev", "vite dev", "src/routes/+page.svelte", "port: 5173"),
        ("dev", "next dev --turbo", "pnpm-lock.yaml", "command: pnpm run dev --port $PORT port: 3000"),
        ("dev", "next dev -p 3100", "yarn.lock", "command: yarn run dev port: 3100"),
        ("dev", "nuxt dev", "bun.lock", "command: bun run dev --port $PORT port: 3000"),
        ("dev", "tsc && astro dev", "README", "command: npm run dev -- --port $PORT port: 4321"),
        ("dev", "astro dev | cat", "README", "command: npm run dev port: 4321"),
        ("start", "ng serve", "README", "command: npm run start -- --port $PORT port: 4200"),
        ("start", "react-scripts start", "README", "command: npm run start port: 3000"),
        ("start", "PORT=3006 react-scripts start", "README", "port: 3006"),
        ("serve", "vue-cli-service serve", "README", "port: 8080"),
        ("start", "next start", "README", NONE),
        ("dev", "vite", "src/lib.js", NONE),
        ("dev", "vite build --watch", "index.html", NONE),
        ("dev", "tsc --watch", "index.html", NONE),
    ] {
        let manifest = format!(r#"{{"scripts": {{"{name}": "{script}"}}}}"#);
        assert_shows(&of(&[("package.json", &manifest), (file, "")]), &[expected]);
    }
}

#[test]
fn applications_get_a_preview_in_their_directory_and_libraries_get_none() {
    let requirements = ("requirements.txt", "a");
    let manage = ("manage.py", "");
    let wsgi = ("shop/wsgi.py", "");
    let ci = workflow(&["pip install -r requirements.txt", "pytest"]);
    let cases: [(Files<'_>, &[&str]); 11] = [
        (
            &[requirements, manage, wsgi],
            &[
                "prepare: - .venv/bin/python manage.py migrate --noinput command: .venv/bin/python manage.py runserver",
            ],
        ),
        (&[requirements, manage, wsgi, PYTEST, (WORKFLOW, &ci)], &["- python manage.py migrate"]),
        (
            &[PROJECT, ("uv.lock", ""), ("app/main.py", "api = FastAPI()")],
            &["command: uv run --no-sync python -m uvicorn app.main:api --port $PORT port: 8000"],
        ),
        (
            &[PROJECT, ("poetry.lock", ""), ("app/__init__.py", "def create_app():\n  return Flask('a')")],
            &["command: poetry run python -m flask --app app run --port $PORT port: 5000"],
        ),
        (
            &[("Gemfile", ""), ("bin/rails", ""), ("config/application.rb", ""), ("config/database.yml", "")],
            &["- bundle exec rails db:prepare command: bundle exec rails server --port $PORT port: 3000"],
        ),
        (
            &[requirements, manage, wsgi, ("my web/package.json", VITE), ("my web/index.html", "")],
            &[
                "servers: web: dir: my web command: npm run dev",
                "api: command: .venv/bin/python manage.py runserver",
            ],
        ),
        (
            &[
                ("package.json", "{}"),
                ("pnpm-workspace.yaml", "packages: [apps/*]"),
                ("apps/web/package.json", VITE),
                ("apps/web/index.html", ""),
            ],
            &["command: cd apps/web && pnpm run dev --port $PORT"],
        ),
        (&[("package.json", r#"{"exports": "./a.js", "scripts": {"dev": "vite"}}"#), PAGE], &[NONE]),
        (&[PACKAGE, ("examples/package.json", VITE), ("examples/index.html", "")], &[NONE]),
        (&[PROJECT, manage, ("tests/wsgi.py", "")], &[NONE]),
        (&[("Gemfile", ""), ("bin/rails", "")], &[NONE]),
    ];
    for (files, expected) in cases {
        assert_shows(&of(files), expected);
    }
}

#[test]
fn a_preview_is_written_only_with_its_setup() {
    let proposal = of(&[("package.json", VITE), PAGE]);
    assert_shows(&proposal, &["preview: command: npm run dev"]);
    for existing in ["workspace: {setup: make}\n", "Preview: {command: make, port: 1}\n"] {
        assert!(!proposal.render(existing).contains("run dev"));
    }
    assert_shows(&Proposal { setup: Vec::new(), ..proposal }, &[NONE]);
}

#[test]
fn a_front_end_gets_its_back_end_on_the_port_that_it_expects() {
    let package =
        |scripts: &str| format!(r#"{{"dependencies": {{"express": "5"}}, "scripts": {{{scripts}}}}}"#);
    let inline = package(r#""dev": "concurrently \"vite\" \"node server.js\"""#);
    let by_name = package(
        r#""dev": "concurrently \"npm run client\" \"npm run server\"", "client": "vite", "server": "nodemon api.js""#,
    );
    let apart =
        package(r#""dev": "vite", "start": "node prod.js", "server": "node api.js", "seed": "node seed.js""#);
    let alone = package(r#""start": "node app.js", "db:migrate": "knex migrate:latest""#);
    let proxy = ("vite.config.js", "proxy: {'/api': 'http://localhost:3001'}");
    let flask = [
        ("api/requirements.txt", "flask"),
        ("api/app.py", "app = Flask(__name__)"),
        ("web/package.json", VITE),
        ("web/index.html", ""),
    ];
    let with_flask = |file| [&flask[..], &[file]].concat();
    let cases: [(Files<'_>, &[&str]); 7] = [
        (
            &[("package.json", &inline), PAGE, proxy],
            &["web: command: npx vite --port $PORT port: 5173 api: command: node server.js port: 3001"],
        ),
        (
            &[("package.json", &by_name), PAGE, proxy],
            &["web: command: npm run client -- --port $PORT", "api: command: npm run server port: 3001"],
        ),
        (
            &[("package.json", &apart), PAGE],
            &["prepare: - npm run seed", "api: command: npm run server port: 3000"],
        ),
        (
            &[("package.json", &alone)],
            &["preview: prepare: - npm run db:migrate command: npm run start port: 3000"],
        ),
        (
            &with_flask(("web/src/api.ts", "fetch('http://localhost:5050/items')")),
            &["api: dir: api", "port: 5050"],
        ),
        (
            &with_flask((
                "web/.env.example",
                "VITE_API='http://localhost:5001/v1' # the API\nSECRET=http://localhost:5001",
            )),
            &["VITE_API=http://localhost:5001/v1 && npm run dev", "port: 5001", "!SECRET"],
        ),
        (
            &with_flask(("api/migrations/alembic.ini", "")),
            &["- cd api && .venv/bin/python -m flask --app app db upgrade"],
        ),
    ];
    for (files, expected) in cases {
        assert_shows(&of(files), expected);
    }
}

#[test]
fn sample_data_is_loaded_after_the_migrations_also_for_earlier_hosts() {
    let django = [("requirements.txt", "a"), ("manage.py", ""), ("shop/wsgi.py", "")];
    for (file, step) in [
        ("shop/management/commands/seed_demo.py", "manage.py seed_demo"),
        ("shop/fixtures/demo.json", "manage.py loaddata demo"),
        ("shop/management/commands/delete_demo_data.py", "!demo"),
        ("shop/tests/fixtures/sample.json", "!loaddata"),
    ] {
        let proposal = of(&[&django[..], &[(file, "")]].concat());
        assert_shows(&proposal, &[step]);
    }
}
