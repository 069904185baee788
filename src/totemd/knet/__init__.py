"""knet, corosync's default transport, in pure Python and without IO (protocol/, chapter "knet").

`Knet` takes received datagrams with their link and the time, and returns the ring's packets. For sending, it chooses
the datagrams and their links. It monitors up to eight links to each node and uses those that work.
"""

from totemd.knet.knet import Knet as Knet
