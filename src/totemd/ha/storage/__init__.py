"""The disks of highly available services."""
