"""Installs the library in empty folders, and runs the README's code. Usage: check_install.py WHEEL DEPENDENCIES_DIR.

The wheel gets the oldest dependencies, and the git URL the newest.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

from quorate.testing import Member

HOME = Path(__file__).resolve().parent.parent
ENVIRON = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "PYTHONPATH", "GIT_"))}
# The bytecode of temporary folders would pile up in the cache.
ENVIRON["PYTHONDONTWRITEBYTECODE"] = "1"
EXAMPLE = re.findall(r"```python\n(.*?)```", (HOME / "README.md").read_text(), re.DOTALL)[0]
# Only an installed package shows these.
METADATA = """
import importlib.metadata, importlib.resources, google.protobuf, grpc, quorate
package = importlib.metadata.distribution("quorate")
assert package.version == quorate.__version__
assert [point.value for point in package.entry_points.select(group="pytest11")] == ["quorate.pytest_plugin"]
assert importlib.resources.files("quorate").joinpath("py.typed").is_file()
print("grpcio", grpc.__version__, "and protobuf", google.protobuf.__version__)
"""


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    return subprocess.check_output(command, cwd=folder, env=ENVIRON | variables, text=True, timeout=300)


def git_url(folder: Path) -> str:
    shutil.copytree(HOME, folder / "sdk/python", ignore=shutil.ignore_patterns(".*", "__pycache__"))
    run(folder, "git", "init", "--quiet")
    run(folder, "git", "add", ".")
    run(
        folder,
        "git",
        "-c",
        "user.name=test",
        "-c",
        "user.email=test@test.invalid",
        "commit",
        "--quiet",
        "-m",
        "sources",
    )
    return f"git+{folder.as_uri()}#subdirectory=sdk/python"


def check(folder: Path, source: str, pins: str, dependencies: str) -> None:
    venv.create(folder, symlinks=True)
    python = folder / "bin/python"
    pip = (sys.executable, "-m", "pip", "--python", str(python), "install", "--quiet", "--no-compile", "--no-index")
    run(folder, *pip, "--find-links", dependencies, "--constraint", HOME / "tools" / pins, source)
    versions = run(folder, python, "-c", METADATA).strip()
    with Member() as member, member.connect() as q:
        output = run(folder, python, "-c", EXAMPLE, QUORATE_ENDPOINTS=member.endpoint)
        written = q.get("/backup/last")
        if "orders is at 10.0.0.7:8080" not in output or "the settings are []" not in output or not written:
            sys.exit(f"the README's example has written {written}, and printed:\n{output}")
    print(f"the README's example runs from {folder.name}, with {versions}")


def main() -> None:
    wheel, dependencies = sys.argv[1:]
    with tempfile.TemporaryDirectory() as name:
        check(Path(name) / "wheel", wheel, "oldest.txt", dependencies)
        check(Path(name) / "git", git_url(Path(name) / "repository"), "requirements.txt", dependencies)


if __name__ == "__main__":
    main()
