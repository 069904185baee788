"""Faults that leave the ring intact: both the affected node and another one name each, and the advice repairs it."""

import json
import re
from datetime import datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from totemd_lab import faults
from totemd_lab.disasters import reported
from totemd_lab.disasters.site import FLOATING_ADDRESS, address_of
from totemd_lab.network.relay import Impairment
from totemd_lab.places import run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

KEY, CONF, STATE = "/etc/corosync/authkey", "/etc/corosync/corosync.conf", "/var/lib/totemd"
MOUNT, SHARED = "totemd-files-mount", "/etc/totemd/shared"
DROP_IN = "/etc/systemd/system/app.service.d/fault.conf"
FREEZE = "/sys/fs/cgroup/system.slice/app.service/cgroup.freeze"
BUSY = "short of CPU time"
"""A true warning on an overloaded test host."""
FUSE_SERVER = f"$(pgrep -P $(systemctl show -P MainPID {MOUNT}))"


def saved(path):
    return f"cp -a {path} /tmp/saved", f"cp -a /tmp/saved {path}"


def with_setting(line):
    return f"printf '[Service]\\n{line}\\n' >{DROP_IN}", f"rm {DROP_IN}"


def damaged(path, command):
    save, restore = saved(path)
    return f"{save} && {command} {path}", restore


# The check, words of the first problem, the fault, and its repair if the advice cannot be typed as it stands.
MOUNTS = [
    ("files_mount", "is not mounted", f"systemctl stop {MOUNT}"),
    ("files_mount", "is not mounted", f"umount {SHARED}"),
    ("files_mount", "covers it", f"mount -t tmpfs other {SHARED}", f"umount {SHARED}"),
    ("units", f"{MOUNT}.service on .*2", f"kill -STOP {FUSE_SERVER}"),
    ("units", "totemd-files.service on .*2", "systemctl kill --signal=STOP totemd-files"),
    ("units", "totemd-alerts.service is enabled", "systemctl enable totemd-alerts"),
]
FILES = [
    ("restart", "differs from version", f"echo 'totem {{' >>{CONF}"),
    ("restart", "no key file", *damaged(KEY, "rm")),
    ("restart", "no longer holds the key", *damaged(KEY, "head -c 128 /dev/urandom >")),
    ("restart", "Permission denied", *damaged(KEY, "chmod 0")),
    ("restart", "identity", *damaged(f"{STATE}/identity", "truncate -s0")),
    ("restart", "cannot store its state", f"chmod 400 {STATE}/ringid_2"),
    ("restart", "is damaged", f"truncate -s0 {STATE}/changes/*"),
    ("restart", "could not store a change", "chmod 555 /etc/corosync"),
    ("restart", "totemd.service is masked", "systemctl mask totemd"),
    ("restart", "totemd.service is not enabled", "systemctl disable totemd"),
    ("files_disk", "may not write", f"chmod 400 {STATE}-files/files.sqlite"),
    ("files_disk", "have been removed", f"rm {STATE}-files/files.sqlite*"),
    ("host_resources", "/run on .*2", "mount -o remount,size=40m /run; cat /dev/zero >/run/big; true", "rm /run/big"),
]
STANDBY = [
    ("service_failover", "app.service is masked", "systemctl mask app", "systemctl unmask app"),
    ("service_failover", "/usr/bin/gone is missing", *with_setting("ExecStart=\\nExecStart=/usr/bin/gone")),
    ("service_failover", "/etc/gone is missing", *with_setting("EnvironmentFile=/etc/gone")),
    ("service_failover", "the user gone", *with_setting("User=gone")),
    ("units", "totemd-services.service on .*2", "systemctl kill --signal=STOP totemd-services"),
]
OWNER = [
    ("services", "app.service is frozen", "systemctl kill --signal=STOP app"),
    ("services", "app.service is frozen", f"echo 1 >{FREEZE}", f"echo 0 >{FREEZE}"),
]


def report(site, name, command="health"):
    return json.loads(site.shell(name, f"totemctl {command} --json", check=False))


def wait_for(site, name, condition):
    """Return the output of `totemctl health` once it meets the condition."""
    outputs = []

    def is_met():
        outputs.append(site.shell(name, "totemctl health", check=False))
        print(f"{name}# totemctl health", *re.findall(r"(?m)^(?!passed|not applicable).+", outputs[-1]), sep="\n")
        return "\npassed " in outputs[-1] and condition(outputs[-1])

    assert wait_until(is_met, 90, 1), outputs[-1]
    return outputs[-1]


def wait_healthy(site, name="n3"):
    wait_for(site, name, lambda output: not re.search(rf"(?m)^(CRITICAL|WARNING|unknown) (?!.*{BUSY})", output))


def wait_named(site, victim, check, words, *causes):
    """Wait until the victim and n3 put the fault or its cause first. Return the lines of its check on n3."""
    result = re.compile(rf"(?m)^[A-Z]+ +{check} .*{words}.*\n.*")
    headline = "|".join((words, BUSY, *causes))
    for name in (victim, "n3"):
        output = wait_for(site, name, lambda output: re.match(f".*({headline})", output) and result.search(output))
    return result.search(output)[0]


def start_mounts(site):
    for name in site.members:
        site.node(name).add_fuse()
        site.shell(name, f"systemctl start {MOUNT} && systemctl stop writer")


@pytest.mark.parametrize(
    ("victim", "cases"),
    [("n2", MOUNTS), ("n2", FILES), ("n2", STANDBY), ("n1", OWNER)],
    ids=["mounts", "files", "standby", "owner"],
)
def test_every_node_names_the_fault_and_the_advice_repairs_it(make_site, victim, cases):
    site = make_site(3, failure_timeout_s=5)
    start_mounts(site)
    for check, words, fault, *repair in cases:
        wait_healthy(site)
        print(f"{victim}# {fault}")
        site.shell(victim, fault)
        lines = wait_named(site, victim, check, words)
        if repair:
            site.shell(victim, repair[0])
        else:
            site.follow(site.steps_in("n3", lines)[:1])
    wait_healthy(site)
    site.assert_safe()


def test_a_host_without_space_is_not_ready_until_it_has_space_again(make_site):
    def service():
        return json.loads(site.shell("n3", "totemctl service list --json"))["services"][0]

    def expect(**bars):
        def found():
            nodes = service()["nodes"]
            assert all(not (node["ready"] and node["problem"]) for node in nodes)
            barred = {node["name"]: [one["kind"] for one in node["conditions"] if one["is_problem"]] for node in nodes}
            ready = {node["name"] for node in nodes if node["ready"]}
            return {name: kinds[0] for name, kinds in barred.items() if kinds}, ready

        assert wait_until(lambda: found() == (bars, {"n2", "n3"} - bars.keys()), 60, 1), service()

    site = make_site(3, failure_timeout_s=5)
    expect()
    before = service()
    for name in site.members:
        site.shell(name, "mount -o remount,size=40m /run; cat /dev/zero >/run/big; true")
    expect(n1="disk-space", n2="disk-space", n3="disk-space")
    assert service()["no_takeover"]
    for name in site.members:
        site.shell(name, "rm /run/big")
    expect()

    # A guard that cannot be written. The cure changes no file, and so causes no event.
    guards = "/etc/systemd/system/app.service.d"
    site.shell("n2", "mkdir /tmp/full; mount -t tmpfs -o size=4k full /tmp/full; echo >/tmp/full/big")
    site.shell("n2", f"mount --bind /tmp/full {guards}")
    expect(n2="no-guard")
    site.shell("n2", "mount -o remount,size=1m /tmp/full")
    expect()
    assert (service()["state"], service()["token"]) == ("running", before["token"])
    site.assert_safe()


def test_a_mount_that_is_turned_off_is_no_fault_and_health_leaves_no_trace(make_site):
    site = make_site(3)
    start_mounts(site)
    site.shell("n2", f"systemctl disable --now {MOUNT}")
    wait_healthy(site)
    before = site.shell("n1", "totemctl files ls -lR /; totemctl history")
    for _ in range(5):
        wait_healthy(site)
    assert site.shell("n1", "totemctl files ls -lR /; totemctl history") == before


def test_a_floating_address_that_another_host_takes(make_site):
    site = make_site(3)
    other = site.spare(writes=False)
    site.shell(other, f"ip address add {FLOATING_ADDRESS}/24 dev eth0")
    wait_named(site, "n1", "services", "also in use by the host")
    site.shell(other, f"ip address del {FLOATING_ADDRESS}/24 dev eth0")
    wait_healthy(site)


def test_faults_between_clients_and_a_service(make_site):
    site = make_site(3, failure_timeout_s=5)
    address, route = address_of(101), f"default via {address_of(200)}"
    server = "/usr/bin/python3 -m http.server -d /var/empty 8080"
    for name in site.members:
        # Like many servers, it fails only some time after it has found its port taken.
        unit = f"[Service]\nExecStart=sh -c '{server}; sleep 3; exit 1'\n"
        site.shell(name, f"cat >/etc/systemd/system/web.service; systemctl daemon-reload; ip route add {route}", unit)
    options = f"--unit web.service --address {address}/24 --prefer n1 --check tcp://127.0.0.1:8080"
    site.shell("n1", f"totemctl service add web {options}")
    wait_healthy(site)

    ruleset = "table inet totemd {\nchain input {\ntype filter hook input priority 0\n%s\ntcp dport 8080 drop\n}\n}\n"
    store = "cat >/tmp/rules && totemctl firewall set /tmp/rules && totemctl firewall enable"
    site.shell("n1", store, ruleset % "")
    lines = wait_named(site, "n1", "services", "firewall closes service web on .*1")
    site.shell("n1", store, ruleset % re.search("add `(.*?)`", lines)[1])
    wait_healthy(site)

    rule = (
        'table inet t {\n chain c {\n type filter hook input priority 0;\n iifname "eth0" tcp dport 8080 drop\n}\n}\n'
    )
    site.shell("n1", "nft -f -", rule)
    lines = wait_named(site, "n1", "services", "web runs on .*1, but cannot be reached .*port 8080")
    site.follow(site.steps_in("n3", lines)[:1])
    wait_healthy(site)

    site.shell("n2", f"ip route del {route}; systemd-run --unit other {server}")
    run(site.bridge.place, ["ip", "link", "set", site.node("n2").port, "mtu", "1200"])
    findings = ("web when it runs on .*2: there is no IPv4 default", "lost between .*2 and", "2: another .* port 8080")
    wait_for(site, "n3", lambda output: all(re.search(words, output) for words in findings))
    assert "python3" in site.shell("n2", "ss -ltnp sport = :8080")
    assert "app running on n1, web running on n1" in site.shell("n3", "totemctl health", check=False)
    run(site.bridge.place, ["ip", "link", "set", site.node("n2").port, "mtu", "1500"])
    assert "web is running on n2" not in site.shell("n1", "totemctl service move web n2 --timeout 8", check=False)

    site.shell("n2", f"ip route add {route}; systemctl stop other")
    site.shell("n1", "totemctl service start web", check=False)
    wait_healthy(site)
    site.assert_safe()


def test_a_node_that_loses_the_clients_network(make_site):
    site = make_site(3, failure_timeout_s=5)
    gateway = site.spare(writes=False)
    for number, name in enumerate([*site.members, gateway], 1):
        site.shell(name, f"ip link add front link eth0 address 02:00:00:00:77:0{number} up type macvlan")
        site.shell(name, f"sysctl net.ipv4.conf.all.arp_ignore=1; ip address add 198.18.0.{number}/24 dev front")
        if name != gateway:
            site.shell(name, "ip route add default via 198.18.0.4")
    site.shell("n1", "totemctl service add front --address 198.18.0.100/24 --prefer n1")
    wait_healthy(site)
    deaf = "table netdev t {\n chain c {\n type filter hook ingress device front priority 0; policy drop;\n}\n}\n"
    site.shell("n1", "nft -f -", deaf)
    lines = wait_named(site, "n1", "services", "1 has lost the clients' network")
    site.follow(site.steps_in("n3", lines)[:1])
    wait_named(site, "n1", "service_failover", "1 has lost the clients' network.*nor the gateway")
    assert "Connection refused" in site.shell(gateway, "bash -c ': </dev/tcp/198.18.0.100/9' 2>&1", check=False)
    site.shell("n1", "nft delete table netdev t")
    wait_healthy(site)


def test_a_crashing_store_an_expired_certificate_and_a_stolen_address(make_site):
    site = make_site(3, failure_timeout_s=5)
    for _ in range(3):
        site.shell("n2", "systemctl kill --signal=KILL totemd-files; sleep 3; systemctl start totemd-files")
    wait_named(site, "n2", "units", "totemd-files.service on .*2 has crashed or been killed 3 times")
    site.shell("n2", "systemctl restart totemd-files")
    wait_healthy(site)

    site.shell("n2", "cat >/etc/web.pem", certificate(days=-1))
    options = '[Service]\nEnvironment="OPTIONS=--certificate /etc/web.pem"\n'
    site.shell("n2", "install -Dm644 /dev/stdin /etc/systemd/system/totemd-web.service.d/own.conf", options)
    site.shell("n2", "systemctl daemon-reload; systemctl restart totemd-web")
    wait_named(site, "n2", "web_certificate", "on .*2 has expired")
    site.shell("n2", "cat >/etc/web.pem", certificate(days=1))
    site.shell("n2", "systemctl restart totemd-web")
    wait_named(site, "n2", r"\w+", "certificate.* expires")
    site.shell("n2", "cat >/etc/web.pem", certificate(days=90))
    site.shell("n2", "systemctl restart totemd-web")
    wait_healthy(site)

    with faults.address_stolen(site, site.node("n2")):
        wait_named(site, "n1", "(?:members|links)", "another host .* IP address of .*2")


def certificate(days):
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=n2")
    end = datetime.now() + timedelta(days)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, end - timedelta(99), end).sign(key, SHA256())
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return (private + made.public_bytes(Encoding.PEM)).decode()


REPORTED = {
    "network": [
        (reported.swapped_interfaces, "n1", "cables of n2 seem to be swapped"),
        (reported.ignored_arp, "n1", "n2 is quarantined.* no ARP"),
    ],
    "host": [
        (reported.unwritable_shared_memory, "n3", "on n2: .*/dev/shm"),
        (reported.mismatched_key, "n3", "on n2: the private key does not belong"),
        (reported.unwritable_log, "n3", "n2 cannot open the log file"),
        (reported.refused_monitor, "n3", "n2 keeps refusing corosync-quorum.*uid 65534"),
    ],
    "pair": [
        (reported.moved_witness_port, "n2", "witness .*Connection refused"),
        (reported.failed_dependency, "n2", "vault.service failed"),
    ],
}


@pytest.mark.parametrize("group", REPORTED)
def test_reported_incidents_are_named_first(make_site, group):
    site = make_site(2 if group == "pair" else 3, witness=group == "pair", failure_timeout_s=5)
    for incident, observer, words in REPORTED[group]:
        with incident(site):
            wait_for(site, observer, re.compile(f".*{words}").match)
        wait_healthy(site, observer)
    site.assert_safe()


@pytest.mark.parametrize("incident", [reported.restarted_network, reported.recreated_interface])
def test_reported_incidents_that_heal(make_site, incident):
    """Together these can re-form the ring three times, after which health warns for ten minutes."""
    site = make_site(3, failure_timeout_s=5)
    with incident(site):
        site.assert_healthy()


def test_a_slow_link(make_site):
    site = make_site(3, failure_timeout_s=15)
    with faults.impaired(site, site.node("n2"), Impairment(delay_s=0.4)):
        # To the ring, a delay that begins suddenly looks like a queue.
        wait_named(site, "n2", "latency", "the network of .*2", "n2 holds the ring back")
    wait_healthy(site)


def test_any_node_shows_the_load_and_the_logs_of_another(make_site):
    site = make_site(2)
    hosts = [each["host"] for each in report(site, "n2", "node usage")["hosts"]]
    assert len(hosts) == 2
    assert all(0 < each["memory_available_bytes"] < each["memory_bytes"] and each["disks"] for each in hosts)
    assert "Started app.service" in site.shell("n2", "totemctl node log n1 app.service")
    lines = site.shell("n2", "totemctl node log n1 totemd.service --lines 1000").splitlines()
    assert len(lines) > 10
    assert "Starting totemd.service" in lines[0]
    assert len(site.shell("n2", "totemctl node log n1 totemd.service").splitlines()) == 10
    assert "belongs neither" in site.shell("n2", "totemctl node log n1 writer.service", check=False)
    assert "invalid unit" in site.shell("n2", "totemctl node log n1 '*.service'", check=False)
    command = "setpriv --reuid=65534 --regid=65534 --clear-groups totemctl node log n1 app.service"
    assert "Started" not in site.shell("n2", command, check=False)


def test_a_minority_shows_the_logs_and_faults_of_its_members(make_site):
    site = make_site(4)
    site.shell("n1", "totemctl service remove app")
    runner = "systemctl is-active totemd-services"
    site.wait("the runner exits", lambda: "inactive" in site.shell("n2", runner, check=False))
    with faults.partitioned(site, [site.node("n1"), site.node("n2")]):
        site.wait("it is a minority", lambda: len(report(site, "n1", "status")["members"]) == 2)
        assert not report(site, "n1", "status")["quorate"]
        assert "totemd[" in site.shell("n1", "totemctl node log n2 totemd.service")
        assert "n3 is not in the ring" in site.shell("n1", "totemctl node log n3 totemd.service", check=False)
        site.shell("n2", f"rm {KEY}")
        site.wait("why names it", lambda: "no key file" in site.shell("n1", "totemctl why", check=False))
        for name in ("n1", "n2"):
            site.shell(name, "systemctl stop totemd-files")
        assert "Stopped" in site.shell("n1", "totemctl node log n2 totemd-files.service")
        site.wait("the runner exits", lambda: "inactive" in site.shell("n2", runner, check=False))
