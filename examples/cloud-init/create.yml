#cloud-config
# User data for the first node of a cluster. The image must have totemd installed.
runcmd:
  - |
    set -e
    totemctl cluster create sea --transport udpu --if-needed
    systemctl enable --now totemd
    totemctl cluster wait-quorum --timeout 120
