"""Writes the result of every test to a file, and leaves no other trace in the run."""

import json
import os
import sys

STATUSES = {
    "passed": "passed",
    "xpassed": "passed",
    "failed": "failed",
    "error": "failed",
    "skipped": "skipped",
    "xfailed": "skipped",
}


class Plugin:
    def __init__(self, directory):
        self.directory = directory
        # Tests and nested runs must see the user's own paths.
        sys.path[:] = [path for path in sys.path if path != directory]
        paths = os.environ.pop("PYTHONPATH", directory).split(os.pathsep)
        paths = [path for path in paths if path != directory]
        if paths:
            os.environ["PYTHONPATH"] = os.pathsep.join(paths)

    def pytest_configure(self, config):
        # pytest prints this list in its header.
        listed = getattr(config.pluginmanager, "_plugin_distinfo", [])
        listed[:] = [entry for entry in listed if entry[0] is not self]

    def pytest_unconfigure(self, config):
        try:
            if not hasattr(config, "workerinput"):
                self.write(config)
        except Exception:
            # Without the file, the report comes from the output alone.
            return

    def write(self, config):
        stats = config.pluginmanager.get_plugin("terminalreporter").stats
        with open(os.path.join(self.directory, "tests.jsonl"), "ab") as file:
            for outcome, status in STATUSES.items():
                for report in stats.get(outcome, []):
                    name = config.cwd_relative_nodeid(report.nodeid)
                    if hasattr(report, "_sub_test_description"):
                        name += " " + report._sub_test_description()
                    test = {"name": name, "status": status}
                    if status == "failed":
                        test["message"] = "\n".join(report.longreprtext.splitlines()[-40:])
                    file.write((json.dumps(test) + "\n").encode())
