"""From a container's definition to its command. The booted hosts of test_containers_manual.py run such commands."""

import re
import shlex
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import OperatorError
from totemd.ha.runner import escapes
from totemd.ha.runner.guests import containers, definition
from totemd.ha.runner.units import Unit

EXAMPLES = Path(__file__).parents[2] / "examples" / "containers"
UNIT = Unit({"Id": "a.service", "LoadState": "loaded", "FragmentPath": ""})
WORDS = st.text(st.characters(exclude_characters="\r\n\0"), max_size=12)


@pytest.mark.parametrize("file", sorted(EXAMPLES.iterdir()), ids=lambda file: file.name)
def test_the_examples_give_commands_that_stay_in_their_unit(file):
    command = containers.COMMANDS[file.suffix[1:]](file.stem, file.read_text())
    assert escapes.predict(UNIT, [" ".join(command)]) == ""
    assert escapes.predict(UNIT, [re.sub("--keep-unit|--cgroups=split", "", " ".join(command))])


@pytest.mark.parametrize(("kind", "fixed"), [("nspawn", "--keep-unit"), ("podman", "--cgroups=split")])
@given(values=st.lists(WORDS, max_size=3), arguments=st.lists(WORDS | st.just("--cgroups=enabled"), max_size=3))
def test_words_arrive_unchanged_and_the_units_options_come_last(kind, fixed, values, arguments):
    options = ["--directory=/a", *(f"--bind={value}" for value in values)]
    text = "\n".join(["# a comment's quote", *map(shlex.quote, options), "", shlex.join(["run", *arguments])])
    command = containers.COMMANDS[kind]("web", text)
    start, end = command.index(options[0]), command.index("--")
    assert command[start : start + len(options)] == options
    assert fixed in command[start + len(options) + 1 : end]
    assert command[end + 1 :] == ["run", *arguments]


@pytest.mark.parametrize("kind", containers.COMMANDS)
@given(text=st.text(st.sampled_from("-=#'\"\\ \n\r\tab\x1b"), max_size=30))
def test_any_text_gives_a_command_or_a_plain_error(kind, text):
    with suppress(OperatorError):
        assert "--" in containers.COMMANDS[kind]("web", f"--directory=/a\n{text}")


@pytest.mark.parametrize(
    ("kind", "text", "message"),
    [
        ("nspawn", "", "names no root file system"),
        ("nspawn", "--directory=/a", "has nothing to run"),
        ("nspawn", "[Exec]\nBoot=yes", "names no root file system"),
        ("nspawn", "--directory /a", "line 1: write one option on each line"),
        ("nspawn", "\n-Mother", "line 2: write one option on each line"),
        ("nspawn", "--bind='/a", "line 1: a quote is not closed"),
        ("nspawn", "--reg=yes", "the unit sets it"),
        ("nspawn", "--network-macvlan=eth0", "could outlast a kill"),
        ("podman", "--init", "names no image"),
        ("podman", "nginx\n--init", "line 2: options must come first"),
        ("podman", "--cgroups=enabled\nnginx", "the unit sets it"),
        ("podman", "--pod=new:a\nnginx", "outside its unit"),
        ("podman", "--remote\nnginx", "outside its unit"),
        ("podman", "--net=lan\nnginx", "could outlast a kill"),
        ("podman", "--restart=always\nnginx", "the cluster restarts"),
    ],
)
def test_faults_are_named(kind, text, message):
    with pytest.raises(OperatorError, match=f"^/guests/web.{kind}.*{message}"):
        containers.COMMANDS[kind]("web", text)


@given(st.lists(st.from_regex(r"[a-z0-9][a-z0-9_-]{0,59}", fullmatch=True), min_size=2, max_size=2, unique=True))
def test_each_name_has_its_own_machine_whose_link_name_is_not_shortened(names):
    machines = {containers.nspawn_command(name, "--image=/a\n--boot\n--network-veth")[-2] for name in names}
    assert len(machines) == 2
    assert all(re.fullmatch("--machine=ha-[a-z0-9-]{0,8}[a-z0-9]", machine) for machine in machines)


@pytest.mark.parametrize("name", ["", "../a", "a/b", "-a", "a b", "a\n", "a" * 61])
def test_a_bad_name_is_refused_before_anything_runs(name):
    for action in (definition.read, containers.clean_up):
        with pytest.raises(OperatorError, match="cannot name a guest"):
            action("podman", name)


def test_an_absent_store_is_no_fault_of_the_definition(tmp_path, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(tmp_path / "absent"))
    with pytest.raises(definition.StoreUnavailable, match=r"cannot read /guests/web\.podman"):
        definition.read("podman", "web", wait_s=0)


@pytest.fixture
def podman(tmp_path, monkeypatch):
    """Install a podman that answers an inspection with a shell command. Return the file that its `rm` creates."""

    def install(answer, before_removal=":"):
        program = tmp_path / "podman"
        program.write_text(
            f'#!/bin/sh\nif [ "$1" = rm ]; then {before_removal}; : >{tmp_path}/removed; else {answer}; fi\n'
        )
        program.chmod(0o755)
        return tmp_path / "removed"

    monkeypatch.setenv("PATH", str(tmp_path))
    return install


@pytest.mark.parametrize(
    ("answer", "is_removed"),
    [
        ("echo true", True),
        ("[ $2 = exists ] && exit 1; exit 125", True),
        ("[ $2 = exists ] || exit 125", False),
        ("exit 125", False),
        ("echo false", False),
    ],
)
def test_a_container_that_may_have_been_made_to_last_is_not_removed(podman, answer, is_removed):
    removed = podman(answer)
    containers.clean_up("podman", "web")
    assert removed.exists() == is_removed


def test_a_removal_that_fails_at_first_is_repeated(podman, tmp_path):
    removed = podman("echo true", before_removal=f"[ -e {tmp_path}/tried ] || {{ : >{tmp_path}/tried; exit 125; }}")
    containers.clean_up("podman", "web")
    assert removed.exists()


def test_the_unit_removes_no_container_without_that_check():
    assert "podman rm" not in (Path(__file__).parents[2] / "packaging/systemd/ha-podman@.service").read_text()


def test_a_refusal_does_not_quote_the_value():
    with pytest.raises(OperatorError, match="--health-cmd is not allowed"):
        containers.podman_command("web", "--health-cmd='mysql -pexample'\nnginx")


@pytest.mark.parametrize(("kind", "option"), [("nspawn", "--setenv"), ("podman", "--env")])
def test_passwords_are_inherited_instead_of_being_arguments(kind, option):
    passwords = {"DB_PASSWORD": "a=b", "DATABASE": "postgres://app:example@db/"}
    lines = [f"{option}={name}={value}" for name, value in (passwords | {"PATH": "/opt"}).items()]
    command = containers.COMMANDS[kind]("web", "\n".join(["--directory=/a", *lines, "run"]))
    words, inherited = containers.without_passwords(command)
    assert inherited == passwords
    expected = [f"{option}={rest}" for rest in (*passwords, "PATH=/opt")]
    assert [word for word in words if word.startswith(option)] == expected
