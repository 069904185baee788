"""totem.direct_token means the same in plain and managed rings. What programs read of it."""

from types import SimpleNamespace

import pytest

from totemd.admin.configuration.settings import get_setting

MANAGED = f"cluster_id: {'5ea':0<32}\n"


@pytest.mark.parametrize("cluster", ["", MANAGED], ids=["by hand", "managed"])
@pytest.mark.parametrize(
    ("written", "is_enabled", "token_for_libcpg", "in_cmap"),
    [
        ("", True, True, None),
        ("auto", True, True, "no"),
        ("yes", True, False, "yes"),
        ("no", False, True, "no"),
    ],
)
def test_the_meaning_of_each_value(load_conf, conf, written, cluster, is_enabled, token_for_libcpg, in_cmap):
    line = f"direct_token: {written}" if written else ""
    configuration = load_conf(conf(totem=f"transport: udp\ncluster_name: test\n{cluster}{line}"))
    assert configuration.totem.direct_token is is_enabled
    assert configuration.totem.token_for_libcpg is token_for_libcpg
    entry = configuration.entries.get("totem.direct_token")
    assert (entry and entry.value) == in_cmap


@pytest.mark.parametrize("written", ["", "auto", "yes", "no"])
def test_config_get_shows_what_is_written(conf, written):
    line = f"direct_token: {written}" if written else ""
    shown = SimpleNamespace(text=conf(totem=f"{MANAGED}{line}"), version=1)
    session = SimpleNamespace(
        daemon=SimpleNamespace(config_show=lambda: shown), is_local=True, observer=None, identity=None
    )
    setting = get_setting(session, "totem.direct_token")
    assert (setting.value, setting.default) == (written or None, "auto")
