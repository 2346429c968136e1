"""The package as a user installs it."""

import re
import subprocess
import sys
from pathlib import Path

from harness import Node

ROOT = Path(__file__).parents[1]


def test_readme_in_an_empty_project(node: Node, tmp_path: Path) -> None:
    """Runs and type-checks the examples as one program. A comment after a print is its output."""
    offline = ["--no-index", "--no-deps", "--no-build-isolation"]  # the dependencies are the pinned ones
    subprocess.check_call([sys.executable, "-m", "pip", "install", *offline, "--target", tmp_path, ROOT])
    assert (tmp_path / "quipu_client" / "py.typed").exists()
    [license] = tmp_path.glob("quipu_client-*/licenses/LICENSE")
    assert license.read_text() == (ROOT.parents[1] / "LICENSE").read_text()

    # redis-py is optional.
    check = "import sys, quipu_client; assert 'redis' not in sys.modules\n"
    program = check + "".join(re.findall(r"(?s)```python\n(.*?)```", (ROOT / "README.md").read_text()))
    addresses = {"127.0.0.1:8080": node.http, "127.0.0.1:6380": node.resp}
    program = re.sub(r"127\.0\.0\.1:\d+", lambda address: addresses[address[0]], program)
    want = re.findall(r"print\(.*\)  # (.*)", program)
    assert want
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True).splitlines() == want
    (tmp_path / "readme.py").write_text("# mypy: allow-untyped-calls\n" + program)  # for redis-py
    subprocess.check_call([sys.executable, "-m", "mypy", "src", tmp_path / "readme.py"], cwd=ROOT)
