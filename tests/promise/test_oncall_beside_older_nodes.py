"""A release without the role oncall carries such a token, gives it nothing, and keeps the other tokens."""

import pytest
from runners import released_site

from totemd.admin.session import Session
from totemd.client import Refused
from totemd.limits import API_ROLES
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_an_oncall_token_survives_older_nodes_and_a_downgrade(release_with_services, tmp_path_factory):
    with released_site(tmp_path_factory.mktemp("o"), release_with_services) as site:

        def role(index, name):
            with Session(site.cluster.nodes[index].socket, token=tokens[name]) as session:
                try:
                    return session.daemon and session.identity.role
                except Refused as refusal:
                    return refusal.code

        def expect(index, oncall):
            wanted = ["viewer", "operator", oncall, "admin"]
            wait_for(f"the roles are {wanted}", lambda: [role(index, name) for name in API_ROLES] == wanted, 30)

        site.restart(0, PRESENT)
        created = site.ask(PRESENT, *(f"token create {name} --role {name}" for name in API_ROLES))
        tokens = {one["name"]: one["token"] for one in created}
        expect(0, "oncall")
        expect(1, "security")
        site.restart(0, release_with_services)
        expect(0, "security")
        # Only older nodes have held the token meanwhile.
        site.restart(1, PRESENT)
        expect(1, "oncall")
        site.ask(release_with_services, "token revoke oncall")
        expect(1, "security")
