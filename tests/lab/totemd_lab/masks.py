"""Allowed differences in the output of corosync's tools, each with its reason."""

from totemd_lab.beside import Mask

MASKS = [
    Mask(r"^Date: .*$", "Date:             NOW", "the time of the call"),
    Mask(r"(Ring ID: +\w+)\.[0-9a-f]+$", r"\1.SEQUENCE", "how many rings there were depends on who met whom first"),
    Mask(
        r"^(LINK ID 0 \n\taddr\t= 10\.78\.0\.)[23]$",
        r"\1OTHER",
        "the tool shows an address of any other node for transport udp: corosync answers with one of its stale ones",
    ),
]

LIST_MASKS = [
    *MASKS,
    Mask(r"^internal_configuration\.service\.[467]\..*\n", "", "the services pload, mon and wd are corosync's alone"),
    Mask(r"^runtime\.services\.(pload|mon|wd)\..*\n", "", "the same"),
    Mask(r"^(runtime\.services\.\w+\.\d\.[rt]x \(u64\)) = .*$", r"\1 = COUNT", "messages so far; depends on the past"),
    Mask(r"^(runtime\.members\.\d\.join_count \(u32\)) = .*$", r"\1 = COUNT", "depends on the past"),
    Mask(r"^resources\..*\n", "", "the same"),
    Mask(r"^totem\.interface\.0\.bindnetaddr .*\n", "", "corosync loses it when it reloads"),
    Mask(
        r"^runtime\.votequorum\.(atb_type|wait_for_all_status) .*\n",
        "",
        "corosync has them once a key of quorum. was written, totemd if the feature is in use",
    ),
    Mask(r"^(stats\.(srp|pg)\.\w+ \(\w+\)) = .*$", r"\1 = COUNT", "traffic so far"),
    Mask(r"^(stats\.ipcs\.global\.\w+ \(u64\)) = .*$", r"\1 = COUNT", "clients so far"),
    Mask(r"^(stats\.ipcs\.service\d)\.\d+\.0x[0-9a-f]+\.", r"\1.PID.POINTER.", "process id and address"),
    Mask(r"^(stats\.ipcs\.service.*(requests|responses|dispatched) \(u64\)) = .*$", r"\1 = COUNT", "clients' traffic"),
]
