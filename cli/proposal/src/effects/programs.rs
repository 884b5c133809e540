//! What well-known programs do. See [`is_command`] for the notation.

use super::Kind;
use crate::packages::Language;
use crate::pattern::{file_name, is_command, is_in, mentions};

/// The first entry that fits counts.
const KINDS: [(Kind, &str); 20] = [
    (
        Kind::Silent,
        "echo|printf|ls|pwd|cat|env|printenv|which|type|command|true|false|:|set|unset|export|exit|sleep|\
        date|df|du|free|uname|whoami|id|nproc|tree|head|tail|tee|wc|sort|tr|cut|awk|jq|grep|test|[|[[|for|\
        case|cd|pushd|popd|shopt|trap|wait|kill|read|local|return|break|shift|ulimit|lscpu|corepack|rustup|\
        nvm|pyenv|ldd|sccache|ccache|Xvfb|pg_isready|nc|wait-for*|wait-on|husky|deactivate, \
        find !-exec|-delete, pip*|uv|poetry freeze|graph|list|show|cache|debug|tree|info|ensurepath, \
        uv python install|pin|find, poetry env, mise install|trust|use, pre-commit|prek install, \
        go env|version, mysqladmin ping, docker|docker-compose ps|logs|down|stop|info|version|images, \
        git config|log|show|branch|rev-parse|describe|ls-files|lfs|submodule, sed !-i*",
    ),
    (
        Kind::SystemPackages,
        "apt|apt-get|aptitude|apk|yum|dnf|add-apt-repository|apt-key, playwright install-deps",
    ),
    (
        Kind::Install,
        "pip|pip3|pip3.*|pipx install|uninstall, uv sync|venv|pip|export, uv tool install, \
        poetry|pdm|pipenv install|sync|config|self|add|export, venv|virtualenv|ensurepip|pip-sync, \
        hatch env create, flit install, setup.py develop|install, tox --notest, nox --install-only, \
        cargo fetch|install|binstall, go download|get, go install *@*, bundle|gem install|config, \
        composer install|update|config, mix deps.get|local.*, dotnet restore, \
        mvn|mvnw dependency:* !test|verify|deploy, lerna bootstrap, deno install",
    ),
    (
        Kind::Publish,
        "git push|commit, docker|podman push|--push|login, twine upload, setup.py upload, \
        gem|nuget|dotnet push, \
        cargo|poetry|uv|pdm|hatch|flit|lerna|changeset|vsce|ovsx|jsr|deno|pkg-pr-new publish|release, \
        mix hex.publish, mvn|mvnw deploy|*:deploy|release:*|jib:build, \
        gradle|gradlew publish*|*:publish*|jib|release|upload*|deploy*, rake release|deploy*, \
        semantic-release|release-it|np|gh-pages|goreleaser|vercel|netlify|flyctl|fly|heroku|surge|aws|\
        gcloud|gsutil|az|kubectl|ssh|scp|sftp|lftp|ansible-playbook|cap|kamal|chromatic|sentry-cli|crowdin|\
        tx|mike|gh|glab|release-cli, rsync *:*, terraform|tofu|pulumi apply|up|destroy, wrangler|firebase|\
        serverless|sls|cdk|sst|sam|mkdocs|docusaurus|helm deploy|publish|gh-deploy|upgrade|push, \
        electron-builder always, curl https://*|$* -T|--upload-file|-d|--data*|-F|*POST|*PUT",
    ),
    (
        Kind::Docker,
        "docker|docker-compose|podman|buildah|kind|minikube|cross|cibuildwheel|executor, supabase start",
    ),
    (
        Kind::Root,
        "sudo|su|systemctl|service|sysctl|dpkg|snap|brew|locale-gen|update-locale|useradd|adduser|chown|\
        mount|update-alternatives",
    ),
    (
        Kind::Report,
        "codecov*|coveralls|goveralls|cc-test-reporter|genhtml|lcov|grcov|gocov*|go-junit-report|\
        sonar-scanner|*codacy*, coverage !run, nyc|c8 report|merge, go tool cover, \
        cargo llvm-cov report|clean, playwright merge-reports, curl|bash *codecov*",
    ),
    (
        Kind::GitState,
        "git !clone|init|grep, \
        commitlint|gitlint|diff-cover|diff-quality|lint-staged|danger|changeset|towncrier|cz",
    ),
    (
        Kind::Network,
        "curl|wget|pip-audit|safety|snyk|trivy|govulncheck|lychee|bundle-audit|bundler-audit|audit-ci|mise|\
        conda|mamba|nix*|pre-commit|prek, git clone, \
        cargo|composer|bundle|importmap|uv audit|deny|outdated, \
        mvn|mvnw|gradle|gradlew *sonar* !test|verify|build|check",
    ),
    (
        Kind::Unrelated,
        "sphinx*|mkdocs|mdbook|typedoc|jsdoc|vitepress|docusaurus|storybook|build-storybook|pyinstaller|\
        electron-builder|twine|build|check-manifest|asv|zip, \
        cargo doc|bench|miri|fuzz|udeps|msrv|hack|package|semver-checks|+nightly*, \
        cargo --target* !*x86_64-unknown-linux-gnu|*wasm32*, uv|poetry|pdm|hatch|flit build, \
        setup.py sdist|bdist*, vitest bench, go -bench*, pytest --codspeed|--benchmark-only",
    ),
    (Kind::BrowserInstall, "playwright|cypress install|verify"),
    (
        Kind::BrowserTest,
        "playwright test, cypress run, wdio|nightwatch|testcafe|karma|test-storybook, \
        rails|rake test:system !test",
    ),
    (
        Kind::Rewrite,
        "eslint|stylelint|ruff|oxlint|cargo|next|standard|xo|biome|golangci-lint --fix|--fix-only, \
        prettier|biome|gofmt|goimports|gofumpt --write|-w|--apply, black|isort !--check*|--diff|-c, \
        ruff format !--check|--diff, cargo|deno fmt !--check, go fmt|fix, go tidy !-diff, rubocop -a|-A, \
        uv|poetry lock !--check|--locked, cargo update, manage.py|django-admin makemessages, \
        pybabel extract|update, setup.py extract_messages|update_catalog, go run -w, \
        manage.py|django-admin makemigrations !--check|--dry-run, jest|vitest -u",
    ),
    (
        Kind::Server,
        "manage.py runserver, flask run, \
        uvicorn|gunicorn|nodemon|http-server|http.server|serve|redis-server|mongod|pm2, \
        next|vite|nuxt start|dev|preview, rails server|s",
    ),
    (
        Kind::Build,
        "mvn|mvnw -DskipTests|-DskipTests=true|-Dmaven.test.skip*, gradle|gradlew -x test, cargo --no-run",
    ),
    (
        Kind::Test,
        "pytest|py.test|unittest|nose2|nosetests|trial|stestr|behave|jest|vitest|mocha|_mocha|ava|tap|tape|\
        uvu|jasmine|borp|lab|qunit|cucumber*|rspec|parallel_rspec|parallel_test|phpunit|pest|paratest|ctest|\
        gotestsum|ginkgo|bats, node|tsx --test, gulp|grunt test|coverage, \
        manage.py|*-manage|django-admin|django|setup.py|hatch|go|\
        mix|dotnet|deno|bun|artisan|react-scripts|craco|ng|ember|meson|flutter|dart|swift|zig|sbt|ace|\
        vp test, vue-cli-service test:unit, cargo test|nextest|llvm-cov|tarpaulin, \
        mvn|mvnw test|verify|package|install, mix coveralls*, \
        gradle|gradlew test|*:test|*Test|check|build|*:build|*:check|jacocoTestReport, \
        rails|rake test|test:all|spec|parallel:spec, rake !*",
    ),
    (
        Kind::Lint,
        "eslint|prettier|stylelint|biome|oxlint|oxfmt|standard|xo|knip|svelte-check|markdownlint*|cspell|\
        ruff|black|isort|flake8|pylint|mypy|pyright|basedpyright|ty|pyflakes|pycodestyle|bandit|codespell|\
        djlint|yamllint|gofmt|goimports|golangci-lint|staticcheck|rubocop|standardrb|brakeman|phpstan|psalm|\
        phpcs|shellcheck, tsc|vue-tsc --noEmit, cargo fmt|clippy|check|machete|--check, go vet|verify|tidy, \
        manage.py|django-admin|alembic|flask check|makemigrations, uv|poetry|pip lock|check, \
        next|ng|deno|astro|nuxt|nuxi|vue-cli-service lint|check|typecheck|fmt, \
        mix|dotnet format|credo|dialyzer, mvn|mvnw|gradle|gradlew *:check|*Check|checkstyle*|lint*",
    ),
    (
        Kind::Migrate,
        "manage.py|django-admin|artisan migrate|loaddata|createcachetable, alembic|flask upgrade, \
        prisma migrate|db, drizzle-kit push|migrate, rails|rake db:*, \
        sqlx|diesel|psql|mysql|mariadb|createdb|createuser|mongosh|redis-cli|dbmate|goose, cargo sqlx, \
        knex|sequelize*|typeorm* *migrat*|*seed*, mix ecto.*",
    ),
    (
        Kind::Prepare,
        "mkdir|cp|mv|ln|touch|chmod|rm|rimraf|sed|tar|unzip|openssl|msgfmt|patch-package, prisma generate, \
        manage.py|django-admin compilemessages, pybabel compile, setup.py compile_catalog, \
        artisan key:generate, svelte-kit sync, nuxt|nuxi prepare",
    ),
    (
        Kind::Build,
        "tsc|vue-tsc|webpack|rollup|esbuild|tsup|tsdown|babel|parcel|sass|postcss|tailwindcss|cmake|ninja|\
        meson|configure|maturin|wasm-pack|trunk|mvn|mvnw|gradle|gradlew, vite|next|nuxt|nuxi|astro|ng|nest|\
        remix|react-router|react-scripts|vue-cli-service|cargo|go|dotnet build|generate|install, \
        manage.py|django-admin collectstatic|compress, rails|rake assets:precompile, mix compile",
    ),
];

/// What the name of a script, a target or a step suggests.
const NAMES: [(Kind, &str); 8] = [
    (Kind::Publish, "deploy publish release upload push"),
    (Kind::Unrelated, "doc docs documentation bench benchmark* fuzz*"),
    (Kind::Install, "install deps dependencies bootstrap"),
    (
        Kind::Lint,
        "*lint linter* linting typecheck types typing mypy flake8 ruff black isort style format formatting \
        fmt pep8",
    ),
    (Kind::Migrate, "migrate seed"),
    (Kind::Build, "build bundle package compile generate setup prepare create init"),
    (Kind::Test, "test tests runtests unittest* pytest spec"),
    (Kind::Lint, "check checks verify validate"),
];

/// The subcommands of npm, pnpm, Yarn and Bun that run no script.
pub(super) const SUBCOMMANDS: [(Kind, &str); 6] = [
    (Kind::Install, "ci clean-install install i add rebuild fetch link focus"),
    (Kind::Publish, "publish unpublish dist-tag deploy login"),
    (Kind::Network, "audit outdated view npm"),
    (Kind::Silent, "config cache store ls list set bin why"),
    (Kind::Rewrite, "version update upgrade dedupe prune pkg"),
    (Kind::Unrelated, "pack"),
];

const LANGUAGES: [(Language, &str); 9] = [
    (Language::Node, "node npm npx pnpm pnpx yarn bun bunx tsx jest vitest mocha eslint tsc"),
    (
        Language::Python,
        "python python3* *.py pip pip3* pipx uv uvx poetry pdm pipenv hatch tox nox pytest py.test coverage \
        django-admin *-manage flask alembic virtualenv ruff black isort flake8 pylint mypy",
    ),
    (Language::Rust, "cargo wasm-pack trunk"),
    (Language::Go, "go gofmt gotestsum ginkgo golangci-lint staticcheck"),
    (Language::Java, "java mvn mvnw gradle gradlew"),
    (Language::Ruby, "ruby bundle gem rails rake rspec rubocop brakeman"),
    (Language::Php, "php composer phpunit pest phpstan"),
    (Language::Elixir, "mix"),
    (Language::DotNet, "dotnet"),
];

pub(super) fn kind(words: &[String]) -> Option<Kind> {
    if matches!(words, [_, option] if is_in(option, "--version -version -V -vV version --help --info"))
        || is_command(words, "node|npm|yarn|pnpm|ruby|php -v") && words.len() == 2
    {
        return Some(Kind::Silent);
    }
    KINDS.iter().find(|(_, patterns)| is_command(words, patterns)).map(|(kind, _)| *kind)
}

pub(crate) fn kind_of_name(name: &str) -> Option<Kind> {
    NAMES.iter().find(|(_, words)| mentions(name, words)).map(|(kind, _)| *kind)
}

pub(crate) fn language(program: &str) -> Option<Language> {
    LANGUAGES.iter().find(|(_, programs)| is_in(file_name(program), programs)).map(|(language, _)| *language)
}
