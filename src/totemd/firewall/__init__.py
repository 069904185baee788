"""The cluster-wide nftables firewall. See docs/firewall.md."""
