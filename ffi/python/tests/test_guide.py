"""Runs the examples of docs/python.md, one after the other."""

import re
from pathlib import Path

GUIDE = Path(__file__).parents[3] / "docs/python.md"


def test_examples_run(server):
    examples = list(re.finditer(r"^```python\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE))
    assert len(examples) == 7
    names = {}
    for example in examples:
        line = GUIDE.read_text()[: example.start()].count("\n") + 1
        # Errors then name the line of the guide.
        exec(compile("\n" * line + example[1], str(GUIDE), "exec"), names)
