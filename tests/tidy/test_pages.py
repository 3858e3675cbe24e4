"""The pages, headings, commands, options and benchmarks that the docs mention exist."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import click
import pytest

from pyswarm.cli.commands import pyswarm

ROOT = Path(__file__).parents[2]
PAGES = sorted((ROOT / "docs").rglob("*.md"))
NOTES = [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "tests" / "README.md"]
NOTES += [ROOT / "examples" / "README.md"]
NOTES += sorted((ROOT / "src").rglob("README.md"))
LINK = re.compile(r"\]\(([^)\s]+)\)|\{doc\}`([\w-]+)`")


def text_of(page: Path) -> str:
    """Without examples, which may hold anything."""
    return re.sub(r"^ *```(?!\{).*?^ *```", "", page.read_text(encoding="utf-8"), flags=re.M | re.S)


@cache
def anchors(page: Path) -> set[str]:
    """As GitHub and Sphinx make them of headings."""
    heads = re.findall(r"^#+ (.+)", text_of(page), re.M)
    return {re.sub(r"[^\w\- ]", "", head.lower()).replace(" ", "-") for head in heads}


@pytest.mark.parametrize("page", [*NOTES, *PAGES], ids=lambda page: str(page.relative_to(ROOT)))
def test_documentation_has_no_broken_links(page: Path) -> None:
    broken = []
    for link, name in LINK.findall(text_of(page)):
        path, _, anchor = (link or f"{name}.md").partition("#")
        if re.match(r"\w+:", path):
            continue
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link or name)
    assert broken == []


def test_every_page_is_listed() -> None:
    names = {page.relative_to(ROOT / "docs").with_suffix("").as_posix() for page in PAGES}
    listed = re.findall(r"^([\w/-]+)$", (ROOT / "docs" / "index.md").read_text(), re.M)
    assert set(listed) == names - {"index"}
    linked = re.findall(r"\]\(([\w/-]+)\.md\)", (ROOT / "docs" / "index.md").read_text())
    assert set(linked) == names - {"index"}


def test_no_two_pages_have_the_same_title() -> None:
    titles = [re.findall(r"^# (.+)", text_of(page), re.M)[0] for page in PAGES]
    titles += [page.read_text().partition("\n")[0] for page in ROOT.glob("docs/api/*.rst")]
    assert [title for title in titles if titles.count(title) > 1] == []


def test_no_page_sends_its_readers_into_the_package() -> None:
    """The built manual does not contain those files."""
    assert [page.name for page in PAGES if "src/pyswarm" in text_of(page)] == []


def options_of(words: list[str]) -> set[str]:
    """The options of the command, or subcommand, that the words begin with."""
    command: click.Command = pyswarm
    for word in words:
        if not isinstance(command, click.Group) or word not in command.commands:
            break
        command = command.commands[word]
    return {option for one in command.params for option in one.opts}


def test_commands_have_the_options_that_are_shown() -> None:
    """``pyswarm plan FILE --json``, wherever it stands."""
    found = 0
    for page in (ROOT / "README.md", *PAGES):
        for line in re.findall(r"\bpyswarm ([a-z]+(?: [^`\n]*)?)[`\n]", page.read_text()):
            own = line.partition(" -- ")[0]  # the rest belongs to the command that it runs
            own = re.sub(r"--args '[^']*'", "--args", own)
            shown = set(re.findall(r"(?<![^ \[])--?[a-zA-Z][\w-]*", own))
            assert shown <= options_of(line.split()), f"{page.name}: pyswarm {line}"
            found += bool(shown)
    assert found > 10


def test_documented_benchmarks_exist() -> None:
    page = (ROOT / "docs" / "reference" / "performance.md").read_text()
    tables = re.findall(r"\| Benchmark \|\n(.*?)\n\n", page, re.S)
    listed = set(re.findall(r"\| `(\w+)[^`|]*` \|$", "\n".join(tables), re.M))
    assert listed
    assert listed <= {path.stem for path in (ROOT / "benchmarks").glob("*/*.py")}


def test_the_readme_shows_each_of_the_three_uses_in_a_short_program() -> None:
    programs = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.S)
    assert [len(one.splitlines()) <= 20 for one in programs] == [True] * 5


def test_the_guide_to_replicas_shows_the_example_that_the_tests_deploy() -> None:
    example = (ROOT / "examples" / "replicated_app.py").read_text()
    assert f"```python\n{example}```" in (ROOT / "docs" / "how-to" / "replicas.md").read_text()


def test_every_example_is_in_the_index() -> None:
    index = (ROOT / "examples" / "README.md").read_text()
    assert [path.name for path in ROOT.glob("examples/*.py") if f"({path.name})" not in index] == []


def test_every_example_is_run() -> None:
    """By a test that names it, and looks at what it prints."""
    files = [*(ROOT / "tests" / "e2e").rglob("test_*.py"), ROOT / "tests/unit/raft/test_docs.py"]
    tests = "".join(path.read_text() for path in files)
    assert [path.name for path in (ROOT / "examples").glob("*.py") if path.name not in tests] == []


@pytest.mark.long
def test_the_source_names_only_pages_that_exist() -> None:
    named = {
        page
        for path in (ROOT / "src").rglob("*.py*")
        if path.suffix in (".py", ".pyi")
        for page in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text(encoding="utf-8"))
    }
    assert named and [page for page in named if not (ROOT / page).exists()] == []
