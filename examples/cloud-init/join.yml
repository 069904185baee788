#cloud-config
# User data for a node that joins a cluster. The image must have totemd installed.
runcmd:
  - |
    set -e
    trap 'rm -f /run/totemd-ticket' EXIT
    totemctl cluster join --if-needed --timeout 600 < /run/totemd-ticket
write_files:
  - path: /run/totemd-ticket
    permissions: "0600"
    # Append the ticket from `totemctl cluster invite` as the last line, indented by six spaces.
    content: |
