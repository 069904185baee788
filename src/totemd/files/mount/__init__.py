"""The FUSE mount of the shared files: kernel protocol, inodes, open files and the mount point."""
