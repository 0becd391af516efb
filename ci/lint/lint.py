"""Checks the Python and JavaScript files of the current checkout that exempt.txt does not list.

mypy and tsc check source. ESLint also checks tests. `ci/test lint` installs the three programs and runs this script.
"""

import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
EXEMPT = (HERE / "exempt.txt").read_text().splitlines()
NODE_MODULES = HERE / "node_modules"
PYTHON, JAVASCRIPT = (".py", ".pyi"), (".js", ".mjs", ".cjs")
TEST = re.compile(r"(^|/)(tests?/|test_[^/]*\.py$|conftest\.py$)|\.test\.[cm]?js$")
TSC_OPTIONS = """--allowJs --checkJs --noEmit --strict --noImplicitAny false --skipLibCheck --pretty false
    --target es2023 --module preserve --types node""".split()


def list_files() -> list[str]:
    """The files that git tracks or would add."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\0")
    return [name for name in names if Path(name).is_file()]


def failure_of(*command: str | Path) -> str:
    """Returns the output of a command that fails, and no text if it succeeds."""
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return "" if result.returncode == 0 else result.stdout or f"{command[0]} exited with {result.returncode}\n"


def mypy(files: list[str]) -> str:
    # Scripts in different folders may have the same module name.
    folders = sorted({Path(file).parent for file in files})
    groups = ([file for file in files if Path(file).parent == folder] for folder in folders)
    command = (sys.executable, "-m", "mypy", f"--config-file={HERE / 'mypy.ini'}", "--cache-dir=/dev/null")
    return "".join(failure_of(*command, *group) for group in groups)


def eslint(files: list[str]) -> str:
    return failure_of(NODE_MODULES / ".bin/eslint", "--config", HERE / "eslint.config.js", "--max-warnings=0", *files)


def tsc(files: list[str]) -> str:
    output = failure_of(NODE_MODULES / ".bin/tsc", *TSC_OPTIONS, "--typeRoots", NODE_MODULES / "@types", *files)
    # tsc also reports the exempt files that new ones import. The further lines of a finding are indented.
    in_exempt = tuple(f"{file}(" for file in EXEMPT)
    return "".join(finding for finding in re.split(r"(?m)^(?=\S)", output) if not finding.startswith(in_exempt))


def main() -> None:
    new = [file for file in list_files() if file not in EXEMPT]
    source = [file for file in new if not TEST.search(file)]
    checks = {
        "mypy": (mypy, [file for file in source if file.endswith(PYTHON)]),
        "eslint": (eslint, [file for file in new if file.endswith(JAVASCRIPT)]),
        "tsc": (tsc, [file for file in source if file.endswith(JAVASCRIPT)]),
    }
    has_failed = False
    for name, (check, files) in checks.items():
        findings = check(files) if files else ""
        print(f"{findings}{name}: {'FAILED' if findings else 'ok'}, files: {len(files)}")
        has_failed |= bool(findings)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
