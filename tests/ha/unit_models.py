"""Units as systemd would describe them, for tests without systemd."""

from collections import defaultdict

from totemd.ha.runner.units import Unit

REVERSE = {"Wants": "WantedBy", "Requires": "RequiredBy", "PartOf": "ConsistsOf", "Triggers": "TriggeredBy"}


def make_unit(name, **properties):
    return Unit({"Id": name, "LoadState": "loaded", "FragmentPath": f"/etc/systemd/system/{name}", **properties})


def describer(edges):
    """Return a `describe` function for a host with these (unit, dependency, other unit) edges."""
    properties = defaultdict(lambda: defaultdict(list))
    properties["multi-user.target"]["Documentation"] = ["man:systemd.special(7)"]
    for name, kind, other in edges:
        properties[name][kind].append(other)
        properties[other][REVERSE.get(kind, "Before")].append(name)

    async def describe(name):
        return make_unit(name, **properties[name])

    return describe
