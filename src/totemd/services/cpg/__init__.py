"""Closed process groups: processes join named groups and multicast to them in the total order."""

from totemd.services.cpg.events import CpgChange as CpgChange
from totemd.services.cpg.events import CpgDelivered as CpgDelivered
from totemd.services.cpg.events import CpgGroup as CpgGroup
from totemd.services.cpg.events import CpgMember as CpgMember
from totemd.services.cpg.events import CpgMembershipChanged as CpgMembershipChanged
from totemd.services.cpg.events import CpgPartialDelivered as CpgPartialDelivered
from totemd.services.cpg.events import CpgWhispered as CpgWhispered
from totemd.services.cpg.events import TotemMembershipChanged as TotemMembershipChanged
from totemd.services.cpg.local import EndpointState as EndpointState
from totemd.services.cpg.run import CpgRun as CpgRun
from totemd.services.cpg.run import McastHead as McastHead
from totemd.services.cpg.service import Cpg as Cpg
from totemd.wire.cpg import CpgFragment as CpgFragment
from totemd.wire.cpg import CpgReason as CpgReason
