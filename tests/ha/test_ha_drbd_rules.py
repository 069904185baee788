"""DRBD's rules against the wording of protocol/32-drbd.md, for all states of one volume and a sample of two."""

from itertools import product
from random import Random

import pytest

from totemd.ha.storage.drbd import core
from totemd.ha.storage.drbd.core import Generation, Look, NotCurrent, Record, Volume
from totemd.record import replace

DISKS = "UpToDate", "Consistent", "Outdated", "Inconsistent", "Diskless", "Failed"
WITH_DISK = DISKS[:4]
PEERS = [("Unknown", "DUnknown"), *product(["Secondary", "Primary"], ["UpToDate", "Inconsistent", "Diskless"])]
EQUAL = Generation("5", "", "4", "3")
AHEAD = Generation("6", "5", "4", "3")
GENERATIONS = [EQUAL, AHEAD, Generation("7", "", "8", "6"), Generation("9", "2", "1"), Generation("5", "", "8", "4")]
"""The other three: resynchronized from AHEAD; ahead of an older state; resynchronized without new data."""


def volumes():
    for role, disk, (peer_role, peer_disk) in product(["Primary", "Secondary"], DISKS, PEERS):
        connection = "WFConnection" if peer_role == "Unknown" else "Connected"
        volume = Volume(connection, role, peer_role, disk, peer_disk)
        yield volume
        if role == "Primary" and peer_role == "Unknown":
            yield replace(volume, frozen=True)
        if disk == "UpToDate" and peer_disk != "Inconsistent":
            yield replace(volume, out_of_sync=True)


def looks():
    usable = []
    for volume in volumes():
        if volume.disk in DISKS[:2]:
            usable += [replace(volume, generation=generation) for generation in GENERATIONS]
        else:
            yield Look("me", (volume,), unbroken=True, time=2)
    random = Random(1)
    for volume in usable:
        yield Look("me", (volume,), time=2)
        yield Look("me", (volume,), unbroken=True, is_safe=False, time=2, mirrored=True)
        yield Look("me", (volume, random.choice(usable)), unbroken=True, time=2, mirrored=True)


def are_up_to_date(volume):
    return {volume.disk, volume.peer_disk} == {"UpToDate"}


def is_as_recorded(stored, look):
    """[DRBD-10]"""
    if not stored or stored.alone or not look.mirrored or not all(map(are_up_to_date, look.volumes)):
        return False
    now = [(volume.generation.current, volume.generation.bitmap, volume.generation.history) for volume in look.volumes]
    return now == [(then.bitmap or then.current, "", then.history) for then in stored.generations]


def is_marked(volume, then):
    now = volume.generation
    is_unchanged = (now.current, now.bitmap, now.history) == (then.bitmap or then.current, "", then.history)
    return volume.out_of_sync and is_unchanged


def is_in_sync(volume):
    return are_up_to_date(volume) and not volume.out_of_sync


def is_current(stored, look):
    """[DRBD-2]"""
    if stored and stored.alone and stored.host != "me":
        return False
    if not {volume.disk for volume in look.volumes} <= {"UpToDate", "Consistent"}:
        return False
    is_frozen = any(volume.frozen for volume in look.volumes)
    if "Primary" in roles(look) and (stored or not is_frozen):
        return True
    recorded = dict(enumerate(stored.generations if stored else ()))
    return all(any(proofs(stored, look, volume, recorded.get(index))) for index, volume in enumerate(look.volumes))


def proofs(stored, look, volume, then):
    now = volume.generation
    compared = volume.peer_disk in WITH_DISK and "Primary" not in peer_roles(look)
    if then and then.bitmap:
        compared &= then.current in (now.current, now.bitmap, now.history, now.older)
    if then and is_marked(volume, then):
        compared &= stored.host == "me"
    yield compared
    if then:
        ahead = now.bitmap
        recorded = (now.bitmap or now.current) == (then.bitmap or then.current) and now.history == then.history
        yield ahead and stored.alone
        yield look.unbroken and (ahead or recorded)
        yield ahead and recorded and stored.host == "me"


def roles(look):
    return {volume.role for volume in look.volumes}


def peer_roles(look):
    return {volume.peer_role for volume in look.volumes}


def written(rule, stored, look):
    try:
        return rule(stored, look)
    except NotCurrent:
        return None


def expected(stored, look, *, alone):
    is_same = stored and stored.host == "me" and stored.alone == alone
    return Record("me", alone, tuple(volume.generation for volume in look.volumes), 1 if is_same else 2)


RECORDS = [
    Record(host, alone, generations, since=1)
    for host, alone, generations in product(["another", "me", "peer"], [False, True], [(EQUAL,), (AHEAD, EQUAL)])
]


@pytest.mark.parametrize("stored", [None, *RECORDS])
def test_each_rule_writes_what_the_specification_says(stored):
    """[DRBD-3] [DRBD-4] [DRBD-5] [DRBD-7]"""
    is_recorded_host = stored is None or stored.host == "me"
    says_alone = stored is not None and stored.alone
    for look in looks():
        current = is_current(stored, look)
        assert bool(core.obstacle(stored, look)) != current, look

        is_primary = "Primary" in roles(look)
        peer_is_primary = "Primary" in peer_roles(look)
        in_sync = all(map(is_in_sync, look.volumes)) or is_as_recorded(stored, look)
        claim = None
        if current and not peer_is_primary:
            claim = expected(stored, look, alone=not in_sync or (is_primary and not look.is_safe))
        assert written(core.claim, stored, look) == claim, look

        may_fence = "Unknown" in peer_roles(look) and (is_primary or says_alone)
        assert written(core.fence, stored, look) == (claim if may_fence else None), look

        marked = stored and any(map(is_marked, look.volumes, stored.generations, strict=False))
        may_renew = is_primary or (is_recorded_host and (in_sync or says_alone or marked))
        assert core.renew(stored, look) == (claim if may_renew else None), look
        assert core.refresh(stored, look) == (claim if may_renew and claim != stored else None), look

        accepted = None
        if not peer_is_primary and all(volume.disk in DISKS[:3] for volume in look.volumes):
            accepted = expected(stored, look, alone=True)
        assert written(core.accept_loss, stored, look) == accepted, look


HEALTHY = Volume("Connected", "Primary", "Secondary", "UpToDate", "UpToDate")


def test_a_disk_is_unbroken_from_a_proven_connection_or_a_promotion_while_it_stays_up_to_date():
    for volume, was_unbroken, has_data, in_sync_s in product(volumes(), [False, True], [False, True], [29.5, 30, 31]):
        connection_counts = has_data or in_sync_s >= 30
        begins = volume.role == "Primary" or (is_in_sync(volume) and connection_counts)
        unbroken = volume.disk == "UpToDate" and (was_unbroken or begins)
        assert core.is_unbroken(was_unbroken, (replace(HEALTHY, has_received=has_data), volume), in_sync_s) == unbroken


def test_a_primary_without_a_disk_may_use_only_a_peer_that_was_in_sync_and_has_stayed_up_to_date():
    """[DRBD-9]"""
    with_disk = [volume for volume in volumes() if volume.disk in WITH_DISK]
    for before, (peer_role, peer_disk) in product(with_disk, PEERS):
        failed = replace(before, disk="Failed", peer_role=peer_role, peer_disk=peer_disk)
        reconnected = replace(before, disk="Diskless", peer_role="Secondary", peer_disk="UpToDate")
        assert core.is_mirrored(False, [before]) == is_in_sync(before)
        mirrored = core.is_mirrored(True, [HEALTHY, before])
        assert not core.must_stay_apart([HEALTHY, before], mirrored=mirrored)
        for volume in (failed, reconnected):
            mirrored = core.is_mirrored(mirrored, [HEALTHY, volume])
            assert mirrored == (are_up_to_date(before) and peer_disk == "UpToDate")
            stays_apart = volume.role == "Primary" and not mirrored
            assert core.must_stay_apart([HEALTHY, volume], mirrored=mirrored) == stays_apart


def test_only_the_recorded_hosts_refilled_disk_is_called_replaced():
    for alone, peer_disk in product([False, True], ["UpToDate", "Diskless"]):
        look = Look("me", (replace(HEALTHY, role="Secondary", peer_disk=peer_disk, generation=EQUAL),))
        is_replaced = alone and peer_disk == "UpToDate"
        assert ("was replaced" in core.obstacle(Record("me", alone, (AHEAD,)), look)) == is_replaced


def test_only_drbd_units_name_resources():
    units = ["ha-drbd@b.service", "ha-lvm@c.service", "ha-container@d.service", "e.mount", "ha-drbd@a.service"]
    assert core.resources_of(units) == ["a", "b"]
