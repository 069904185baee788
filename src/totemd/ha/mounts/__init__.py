"""The file systems of services, as the kernel shows them. Nothing here needs trio or the runner."""
