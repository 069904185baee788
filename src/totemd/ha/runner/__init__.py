"""`totemd-services`: the process that runs highly available services on one host, through systemd and netlink."""
