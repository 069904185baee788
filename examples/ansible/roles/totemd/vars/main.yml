totemd_command: [totemctl, --json, cluster]
totemd_node_options: "{{ ['--node-name=' ~ totemd_node_name] + totemd_links | map('regex_replace', '^', '--link=') | list }}"

# The hosts whose state this run knows, and those of them that were nodes before it.
totemd_checked: "{{ totemd_hosts | select('in', ansible_play_hosts) | map('extract', hostvars) | selectattr('totemd_cluster_id', 'defined') | map(attribute='inventory_hostname') | list }}"
totemd_members: "{{ totemd_checked | map('extract', hostvars) | selectattr('totemd_cluster_id') | map(attribute='inventory_hostname') | list }}"
