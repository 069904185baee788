"""Connects the store to the features that keep files in its reserved subtrees."""

from typing import Final

from totemd.files.store.admission import Hooks
from totemd.firewall.published import published_ports
from totemd.ha.core.model.public import public_content
from totemd.ha.store.edits import edits_of
from totemd.ha.store.file_guard import guarded, split_service_operation
from totemd.ha.store.steering import only_steers
from totemd.host.web.signing import sign

HOOKS: Final = Hooks(guarded, split_service_operation, sign, only_steers, edits_of, public_content, published_ports)
