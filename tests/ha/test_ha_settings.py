"""Each declared setting reaches the model, the command line, the API, the console and the status."""

from contextlib import nullcontext
from dataclasses import asdict
from graphlib import CycleError, TopologicalSorter
from itertools import product
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit_models import make_unit

from totemd.cli.ctl import build_parser
from totemd.cli.services.showing import _details
from totemd.client.errors import Refused
from totemd.ha.admin.order import check_acyclic
from totemd.ha.admin.settings import applied
from totemd.ha.settings import BLANK, DEFAULTS, SETTINGS, Kind, settings_of, with_values
from totemd.ha.status import ServiceStatus
from totemd.web.api import services as api
from totemd.web.fields import service_fields

SAMPLES = {
    Kind.TEXT: "77",
    Kind.FLAG: True,
    Kind.TIME: 77.0,
    Kind.COUNT: 77,
    Kind.MEMORY: 77,
    Kind.NODES: (77,),
    Kind.RANKING: (77,),
}
BASE = with_values(BLANK, {"units": ("a.service",), "check": "tcp://a:1"})


@pytest.fixture(scope="module")
def parser():
    return build_parser()


def status_text(definition):
    view = SimpleNamespace(names=(), label=lambda *nodeids: ", ".join(map(str, nodeids)))
    return _details(view, ServiceStatus("a", "stopped", "", None, None, None, "", definition, ()))


@pytest.mark.parametrize("setting", SETTINGS, ids=lambda setting: setting.key)
def test_a_setting_reaches_every_interface(parser, setting):
    key, value = setting.key, SAMPLES.get(setting.kind, ("77",))
    word = "77"
    if setting.choices:
        word = value = setting.choices[-1]
    changed = applied({key: value}, BASE)
    assert type(value) is type(DEFAULTS[key])
    assert settings_of(changed) == settings_of(BASE) | {key: value}
    assert settings_of(applied({key: None}, changed))[key] == DEFAULTS[key]
    assert status_text(changed) != status_text(BASE)
    for command in ("add", "set"):
        parsed = parser.parse_args(["service", command, "a", f"--{setting.option}", *[word] * (value is not True)])
        assert getattr(parsed, key) == (["77"] if isinstance(value, tuple) else value)
    assert parser.parse_args(["service", "set", "a", "--clear", setting.option]).cleared == [key]
    for body in (api.ServiceSettings, api.ChangedSettings):
        with pytest.raises(msgspec.ValidationError) if setting.root_only else nullcontext():
            assert api._given(msgspec.convert({key: value}, body))[key] == value
    inputs = [field["value"] for field in service_fields(changed, {}) if field["name"] == key]
    assert inputs == ([] if setting.root_only else [value])


def test_every_field_of_a_definition_is_declared_or_known_not_to_be_a_setting():
    assert api._flattened(asdict(BLANK)).keys() == {*DEFAULTS, *api._INTERNAL, *api._CHANGED_ELSEWHERE}


def test_the_defaults_for_a_disk_fit_every_watchdog_that_the_plain_ones_fit():
    disk = applied(dict.fromkeys(DEFAULTS), None, stateful=True)
    for own, other in product(range(3, 15), repeat=2):
        others = [BLANK, with_values(BLANK, {"watchdog_s": other})]
        for settings in ({}, {"stop_s": None}):
            assert applied({**settings, "watchdog_s": own}, disk, others, stateful=True).terms.stop_s == min(
                10, own - 1, other - 1
            )
        assert applied({"stop_s": 10, "watchdog_s": own}, disk, others, stateful=True).terms.stop_s == 10
        assert applied({}, disk, others, stateful=True) == disk


@given(st.lists(st.tuples(st.sampled_from("abcdefg"), st.sampled_from("abcdefg")), max_size=20))
def test_exactly_the_cycles_are_refused(edges):
    stored = {}
    view = SimpleNamespace(snapshot=SimpleNamespace(definitions=stored))
    for name, other in edges:
        new = with_values(BLANK, {"after": (*stored.get(name, BLANK).after, other)})
        try:
            TopologicalSorter({key: one.after for key, one in (stored | {name: new}).items()}).prepare()
        except CycleError:
            with pytest.raises(Refused, match="cycle"):
                check_acyclic(view, name, new)
        else:
            check_acyclic(view, name, new)
            stored[name] = new


def test_which_mounts_are_disks():
    disks = ["/dev/sdb1 ext4 rw", "UUID=1 auto rw", "/srv/image xfs loop", "tank/a zfs rw"]
    others = ["tmpfs tmpfs rw", "a:/b nfs rw", "//a/b cifs rw", "/srv/a none rw,bind", "/dev/sdb gfs2 rw"]
    for line in (*disks, *others):
        what, kind, options = line.split()
        assert make_unit("a.mount", What=what, Type=kind, Options=options).is_disk == (line in disks), line
