"""What keeps a process working on a host that is short of memory, tasks or file descriptors."""
