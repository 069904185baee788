"""QEMU guests whose memory moves with them: the commands of ha-qemu@.service."""
