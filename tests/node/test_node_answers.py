"""Every field that the daemon sends reaches the client's records, and `totemctl --json`."""

from totemd.client.records import decode_nodes, decode_status
from totemd.presentation.render import jsonable


def lost(sent, shown, at=""):
    """Yield the paths in `sent` that are missing or different in `shown`. The client may turn nil into ""."""
    if isinstance(sent, dict) and isinstance(shown, dict):
        for key, value in sent.items():
            yield from lost(value, shown[key], f"{at}.{key}") if key in shown else [f"{at}.{key}"]
    elif isinstance(sent, list | tuple) and isinstance(shown, list) and len(sent) == len(shown):
        for place, (one, other) in enumerate(zip(sent, shown, strict=True)):
            yield from lost(one, other, f"{at}[{place}]")
    elif sent != shown and (sent, shown) != (None, ""):
        yield at


def test_the_comparison_finds_a_lost_field():
    assert list(lost({"a": [{"b": 1, "c": 2}], "d": 3}, {"a": [{"b": 1}], "d": 4})) == [".a[0].c", ".d"]


def test_no_field_of_status_and_nodes_is_lost(formed_world):
    world, filled = formed_world(3, links=2), set()

    def watch(seconds):
        def look():
            for life in world.lives.values():
                status, nodes = life.node.status(), life.node.nodes()
                assert list(lost(status, jsonable(decode_status(status)))) == []
                assert list(lost(nodes, jsonable(decode_nodes({"nodes": nodes})))) == []
                filled.update(key for key, value in status.items() if value)
                filled.update(key for member in status["members"] for key, value in member.items() if value)

        for _ in range(round(seconds / 0.1)):
            world.run(0.1)
            look()

    watch(2)
    for _ in range(3):
        world.crash(3)
        watch(1.5)
        world.start(3)
        watch(1)
    world.crash(2)
    world.crash(3)
    watch(2)
    world.lives[1].node.votequorum.set_expected(1)
    watch(0.3)
    assert filled >= {"uptime_s", "sync_phase", "forced", "lease", "last_change", "links", "hearing", "version"}
