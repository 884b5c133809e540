use super::*;

#[test]
fn inputs_are_proposed_only_if_all_of_them_are_known() {
    let plain = ("requirements.txt", "flask >= 3 # web\nrich; python_version > '3'");
    let hatch = "[project]\n[build-system]\nbuild-backend = 'hatchling.build'";
    let install = "pip install -r requirements.txt";
    let cases: [(&str, Files<'_>, &str); 14] = [
        (install, &[plain], "requirements.txt"),
        (
            "pip install -r r/a.txt",
            &[("r/a.txt", "-r b.txt\n-c ../requirements.txt"), ("r/b.txt", "-r a.txt"), plain],
            "r/a.txt r/b.txt requirements.txt",
        ),
        (install, &[("requirements.txt", "./vendor/a")], ""),
        (install, &[("requirements.txt", "--find-links wheels\na")], ""),
        (install, &[("requirements.txt", "-r generated.txt")], ""),
        ("make install", &[plain, ("Makefile", &format!("install:\n\t{install}"))], ""),
        (&format!("{install} && cp .env.example .env"), &[plain], ""),
        ("pip install -e .", &[PROJECT, ("src/a/__init__.py", "")], "pyproject.toml"),
        ("pip install -e .", &[PROJECT, ("a/__init__.py", "")], ""),
        ("pip install -e .", &[PROJECT, ("src/a.py", ""), ("setup.py", "")], ""),
        ("pip install -e '.[test]'", &[("pyproject.toml", hatch)], "pyproject.toml"),
        ("pip install -e .", &[("pyproject.toml", &format!("{hatch}\n[tool.hatch.build.hooks.custom]"))], ""),
        ("uv sync --locked", &[("pyproject.toml", hatch), ("uv.lock", "")], "pyproject.toml uv.lock"),
        ("uv sync --no-editable", &[("pyproject.toml", hatch)], ""),
    ];
    for (setup, files, expected) in cases {
        let proposal = of(&[files, &[PYTEST, (WORKFLOW, &workflow(&[setup, "pytest"]))]].concat());
        assert_eq!(Vec::from_iter(proposal.inputs).join(" "), expected, "{setup}: {files:?}");
    }
    assert_shows(&of(&[plain, PYTEST]), &["inputs: [requirements.txt]"]);
}
