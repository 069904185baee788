"""The command `totemctl cluster doctor` and its checks. The network probes are in `totemd.diagnosis.doctor`."""
