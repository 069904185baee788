"""What agents print is masked, and a board's password stays out of ipmitool's arguments."""

import json
import shlex
import subprocess
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.agents import masking, ocf
from totemd.ha.agents.parameters import Metadata
from totemd.ha.agents.resource import Resource
from totemd.ha.agents.verdicts import Phase
from totemd.ha.fencing import passwords
from totemd.ha.programs import Outcome


@given(st.text("q'\"\\ /$é*", max_size=6), st.sampled_from([str, repr, shlex.quote, lambda text: quote(text, safe="")]))
def test_a_value_is_masked_however_it_is_quoted(middle, quoted):
    value = f"z{middle}Z"
    assert "Z" not in masking.masked(f"-p{quoted(value)}", {"z": "<user>", value: "***"})


@pytest.mark.parametrize(
    ("values", "is_secret", "output", "shown"),
    [
        ({"login": "sesame"}, True, "-psesame", "-p<login>"),
        ({"login": "sesame"}, False, "-psesame", "-psesame"),
        ({"password": "/a"}, True, "no /a/b", "no ***/b"),
        ({"options": "user=me,pass=sesame"}, False, "bad sesame", "bad ***"),
        ({"options": "user=me,pass=sesame"}, True, "-o user=me,pass=sesame", "-o <options>"),
        ({"user": "mysql", "data": "/srv"}, True, "mysql: /srv/mysql", "<user>: /srv/mysql"),
        ({"ip": "192.0.2.1", "mask": "24"}, True, "192.0.2.1/24", "192.0.2.1/24"),
    ],
)
def test_a_secret_file_hides_all_but_paths_and_addresses(capsys, values, is_secret, output, shown):
    Resource("a", "lab:A", values, {}, is_secret).log(Outcome(1, output, ""))
    assert capsys.readouterr().err == shown


@pytest.mark.parametrize("is_secret", [False, True])
def test_the_record_keeps_the_attribute_and_the_released_fields(tmp_path, monkeypatch, is_secret):
    monkeypatch.setattr(ocf, "RUN", tmp_path)
    ocf._record(Resource("a", "lab:A", {}, {}, is_secret), Phase.RUNNING)
    assert ocf._recorded("a").is_secret == is_secret
    assert json.loads((tmp_path / "a").read_text()) == ["a", "lab:A", {}, {}]


@pytest.fixture
def ipmitool(tmp_path, monkeypatch):
    tool = tmp_path / "tool"
    tool.write_text('#!/bin/sh\nprintf "[%s]" "$@" "$IPMI_PASSWORD"')
    tool.chmod(0o755)
    monkeypatch.setattr(passwords, "_IPMITOOL", str(tool))
    return tool


@pytest.mark.parametrize("given", [{"password": "a' $b"}, {"passwd": '"a\' $b" '}])
def test_ipmitool_gets_the_password_from_its_environment(ipmitool, given):
    values, environment = passwords.input_and_environment("/usr/sbin/fence_idrac", given)
    output = subprocess.check_output([values.pop("ipmitool_path"), "-U", "a b", "-P", "", "chassis"], env=environment)
    assert output == b"[-E][-U][a b][chassis][a' $b]"
    assert not values


@pytest.mark.parametrize(
    ("agent", "declared", "names", "exposed"),
    [
        ("fence_ilo5", "ipmitool_path", "password", ""),
        ("fence_ipmilan", "ipmitool_path", "password hexadecimal_kg", "hexadecimal_kg"),
        ("fence_ipmilan", "ipmitool_path", "password use_sudo", "password"),
        ("fence_ipmilan", "ipmitool_path", "password password_script", "password password_script"),
        ("fence_ipmilan", "ipmitool_path", "password ipmitool_path", "password"),
        ("fence_own", "ipmitool_path", "password", "password"),
        ("fence_apc_snmp", "snmp_version", "community", "community"),
        ("fence_vmware", "ip", "passwd", "passwd"),
        ("fence_redfish", "ip", "password", ""),
    ],
)
def test_a_secret_that_stays_in_the_arguments_is_named(ipmitool, agent, declared, names, exposed):
    metadata = Metadata(agent, f'<a><parameters><parameter name="{declared}"/></parameters></a>')
    assert passwords.exposed(f"/usr/sbin/{agent}", dict.fromkeys(names.split(), "1"), metadata) == exposed.split()


@pytest.mark.parametrize(("name", "mode"), [("wrapper", 0o644), ("a wrapper", 0o755)])
def test_fencing_works_without_a_usable_wrapper(ipmitool, tmp_path, monkeypatch, name, mode):
    (tmp_path / name).touch(mode)
    monkeypatch.setattr(passwords, "_WRAPPER", str(tmp_path / name))
    values = {"password": "sesame"}
    assert passwords.input_and_environment("/usr/sbin/fence_ipmilan", values) == (values, {})


@pytest.mark.parametrize(("directory", "more"), [("/usr/local/sbin", {}), ("/usr/sbin", {"ipmitool_path": "/bin/sh"})])
def test_a_users_own_program_still_gets_the_password(ipmitool, directory, more):
    values = {"password": "sesame", **more}
    assert passwords.input_and_environment(f"{directory}/fence_ipmilan", values) == (values, {})
