# totemd_cluster_name is required and has no default.

# All hosts of the cluster, including those that --limit leaves out.
totemd_hosts: "{{ groups['totemd'] }}"

# Keys for `totemctl cluster config set`, applied in order. null unsets a key. Quote "yes", "no", "on" and "off".
totemd_settings: {}

# corosync, if totemd runs as corosync.service.
totemd_service: totemd

# The following apply only when a host creates or joins the cluster.
totemd_node_name: "{{ inventory_hostname_short }}"
# The host's address on each link. If the list is empty, the address is detected.
totemd_links: []
# udpu (unicast) or udp (multicast).
totemd_transport: udpu
