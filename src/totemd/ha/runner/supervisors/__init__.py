"""Keeps docker, podman and libvirt from running a service on a node that does not own it."""
