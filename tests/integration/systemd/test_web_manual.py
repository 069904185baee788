"""The commands of "Remote access" in docs/web.md, run as printed on three booted hosts."""

import dataclasses
import json
import re
import shutil
from contextlib import ExitStack

import pytest

from certificate_samples import certbot, issue
from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT
from totemd_lab.console import blocks
from totemd_lab.failover.clusters import WebServers
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd]

FLOATING = "https://192.0.2.10:5480"
KEY = "/private/totemd-web-authority.pem"


def test_one_command_opens_all_nodes_and_a_login_survives_a_failover(tmp_path):
    if not all(map(shutil.which, ("nginx", "curl", "openssl"))):
        refuse("needs the packages nginx, curl and openssl")
    enable, add_address, disable, replace, own_certificate, renewal_hook = blocks(ROOT / "docs/web.md")
    with ExitStack() as stack:
        cluster = WebServers(stack)
        shell, wait = cluster.shell, cluster.wait

        def type_in(block):
            outputs = cluster.type(dataclasses.replace(step, command=f"cd /root; {step.command}") for step in block)
            assert "warning" not in "".join(outputs), outputs
            return outputs

        def curl(url, options="", on="hake"):
            command = f"curl -s -m 5 --cacert /root/totemd-ca.crt -o /dev/null -w '%{{http_code}}' {options} {url}"
            return shell(on, command, check=False).strip()

        def is_running(name):
            return cluster.node(name).property("totemd-web", "ActiveState") == "active"

        for host in cluster.nodes:
            host.add_fuse()
        cluster.create_cluster(NAMES[:2], failure_timeout_s=5)
        cluster.add_subnet()
        shell("hake", "mkdir -p /root; totemctl files wait")
        assert not any(map(is_running, NAMES))
        printed, _, by_openssl, _ = type_in(enable)
        assert by_openssl.partition("=")[2].strip() in printed
        assert [curl(link) for link in re.findall(r"https://\S+", printed)] == ["200", "200"]
        for user in ("nobody", "totemd-web"):
            for command in (f"totemctl files get {KEY}", f"cat /etc/totemd/shared{KEY}", "totemctl web disable"):
                output = shell("hake", f"setpriv --reuid {user} --regid 65534 --clear-groups {command}", check=False)
                assert re.search("may not|Permission denied|only root", output), output

        join = "totemctl cluster join && systemctl enable totemd && totemctl files wait"
        shell("tope", join, shell("hake", "totemctl cluster invite"))
        wait("a new node follows", lambda: curl("https://192.0.2.3:5480/") == "200")
        type_in(add_address)

        # The browser is on a node that stays up.
        shell("hake", "totemctl service move console ling")
        post = f"-H 'Origin: {FLOATING}' -XPOST"
        login = f"cd /root; curl -sS --cacert totemd-ca.crt {post} -d @alice.token {FLOATING}/login"
        kept, ended = (f"--oauth2-bearer {json.loads(shell('hake', login))['session']}" for _ in range(2))
        faults.power_off(cluster, cluster.node("ling"))
        wait("the session works on the next node", lambda: curl(f"{FLOATING}/view/", kept) == "200", 90)
        assert curl(f"{FLOATING}/api/v1/files/note", f"{kept} -XPUT -d hello").startswith("20")
        assert curl(f"{FLOATING}/logout", f"{post} {ended}") == "204"
        type_in(replace)
        shell("hake", "totemctl files get /totemd-web/authority.crt >/root/totemd-ca.crt")
        cluster.node("ling").start()
        wait("a returning node follows", lambda: curl("https://192.0.2.2:5480/view/", kept) == "200", 90)
        assert curl("https://192.0.2.2:5480/view/", ended) == "401"
        shell("hake", "totemctl token revoke alice")
        assert curl(f"{FLOATING}/view/", kept) == "401"

        # systemd needs this for credentials, and does it itself only outside containers.
        shell("hake", "mount --make-shared /run")
        _, root = issue(tmp_path, "root")
        shell("hake", "mkdir -p /etc/letsencrypt/renewal-hooks/deploy; cat >/root/root.crt", root.decode())
        for number, kind in enumerate(("rsa", "ec"), 1):
            key, leaf = issue(tmp_path, kind, "root", kind=kind, host="hake.example.org")
            certbot(cluster.node("hake").out / "letsencrypt", number, key, leaf)
            shell("hake", "cp -a /lab/out/letsencrypt/. /etc/letsencrypt")
            if number == 1:
                type_in(own_certificate + renewal_hook)
            else:
                shell("hake", "/etc/letsencrypt/renewal-hooks/deploy/totemd-web")
            assert leaf.decode() in shell("hake", "openssl s_client -connect 192.0.2.1:5480")
            assert curl("https://hake.example.org:5480/", "--cacert /root/root.crt --connect-to ::192.0.2.1:") == "200"

        assert "web enable --new-authority" in shell("tope", "totemctl cluster leave")
        assert curl("https://192.0.2.3:5480/", "-k") == "200"
        shell("tope", "systemctl mask --now totemd-web.path totemd-web")
        shell("hake", "systemctl enable totemd-web")
        wait("the others have removed tope", lambda: "removed" in shell("hake", "totemctl cluster nodes --all"))
        type_in(disable)
        wait("the services stop where they are not enabled", lambda: list(filter(is_running, NAMES)) == ["hake"])
        assert (curl("http://127.0.0.1:5480/"), curl("http://192.0.2.1:5480/")) == ("200", "000")
