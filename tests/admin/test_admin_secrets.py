"""Secrets are masked by their name or form, and a mask that is sent back never replaces one."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.admin.secrets import with_secrets
from totemd.config.directives import SCHEMA
from totemd.errors import ConfigError
from totemd.redaction import without_secrets

NAMES = st.builds(
    lambda prefix, word, case: case(prefix + word),
    st.sampled_from(["", "ipmi_", "bmc-", "fence/", "x1_y_"]),
    st.sampled_from(["password", "passwd2", "pass", "pwd", "passphrase", "secret_id", "apikey", "api_token", "psk"]),
    st.sampled_from([str, str.upper, str.title]),
)
VALUES = st.text("abc019 :=\"'*#$", max_size=12).map("Q{}Z".format)
FORMS = ["  {}: {}", "# {} = {}", "level=info {}={}", "exec_x: /bin/fence -a 1 --{}={}", "quorum.device.{} set to {}"]


@given(NAMES, VALUES, st.sampled_from(FORMS))
def test_a_secret_is_masked_in_any_form(name, value, form):
    assert without_secrets(form.format(name, value) + "\nnext: 1") == form.format(name, "***") + "\nnext: 1"


@given(NAMES, st.text("abc019 \"'\\"))
def test_json_stays_valid(name, value):
    counters = {"token": 3000, "unknown_key": 3}
    masked = without_secrets(json.dumps({f"nodelist.node.0.{name}": value, **counters}, indent=1))
    assert json.loads(masked) == {f"nodelist.node.0.{name}": "***", **counters}


@pytest.mark.parametrize("line", ["ipmiPassword: {}", "exec: f --ipmi-password {}", "url: https://me:{}@host/path"])
def test_further_forms(line):
    assert without_secrets(line.format("Q")) == line.format("***")


def test_no_ordinary_setting_is_masked():
    lines = [f"{each.key}: 1" for each in SCHEMA.directives] + ["password_file: /etc/p", "bypass: 1"]
    assert {line for line in lines if without_secrets(line) != line} == {"key: 1"}


def nodelist(name, secrets, order):
    nodes = (f" node {{\n  nodeid: {n}\n  # old {name}: {secrets[n]}0\n  {name}: {secrets[n]}\n }}\n" for n in order)
    return f"nodelist {{\n{''.join(nodes)}}}\n"


@given(NAMES, st.lists(VALUES, min_size=4, max_size=4), st.permutations(range(4)))
def test_each_mask_gets_its_own_secret_back_wherever_its_section_has_moved(name, secrets, order):
    current, edited = nodelist(name, secrets, range(4)), "# new\n" + nodelist(name, secrets, order)
    assert "Q" not in without_secrets(edited)
    assert with_secrets(without_secrets(edited), current, "new") == edited


@pytest.mark.parametrize(
    "text",
    [
        nodelist("password", {7: "***"}, [7]),
        nodelist("ipmi_password", {0: "***"}, [0]),
        "totem {\n password: ***\n}\n",
        "twice {\n password: ***\n}\n",
    ],
)
def test_a_mask_without_one_real_value_is_refused(text):
    current = nodelist("password", ["one"], [0]) + "twice {\n password: a\n}\ntwice {\n password: b\n}\n"
    with pytest.raises(ConfigError, match="write the real value"):
        with_secrets(text, current, "new")


def test_new_secrets_and_other_asterisks_are_kept():
    text = "# *** title ***\n" + nodelist("password", ["a***b"], [0]) + "x {\n remark: ***\n}\n"
    assert with_secrets(text, nodelist("password", ["one"], [0]), "new") == text
