"""Agreement on the members of a ring: gather, commit, recovery, install and leave (protocol/, "Membership")."""
