- name: Look for a node identity and an unfinished join
  ansible.builtin.find:
    paths: /var/lib/totemd
    patterns: [identity, joining]
  register: totemd_state

- name: Check that existing nodes belong to this cluster
  ansible.builtin.command:
    argv: "{{ totemd_command + ['create', '--if-needed', '--dry-run', '--', totemd_cluster_name] }}"
  when: totemd_state.files | map(attribute='path') | map('basename') | list == ['identity']
  register: totemd_existing
  changed_when: false
  check_mode: false

- name: Record each host's cluster id
  ansible.builtin.set_fact:
    totemd_cluster_id: "{{ (totemd_existing.stdout | default('{}') | from_json).cluster_id | default('') }}"

- name: Choose the node that invites the others
  ansible.builtin.set_fact:
    totemd_inviter: "{{ (totemd_members + totemd_hosts) | first }}"
  run_once: true

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: totemd_members | length > 0 or totemd_checked == totemd_hosts
    fail_msg: >-
      No host in this run is a node, but the cluster may exist on
      {{ totemd_hosts | difference(totemd_checked) | join(', ') }}. Include an existing node, or all hosts.
    quiet: true
  run_once: true

- name: Refuse hosts from different clusters with the same name
  ansible.builtin.assert:
    that: totemd_members | map('extract', hostvars, 'totemd_cluster_id') | unique | length <= 1
    fail_msg: The hosts belong to different clusters. Compare `totemctl cluster config get totem.cluster_id` on them.
    quiet: true
  run_once: true

- name: Create the cluster
  ansible.builtin.command:
    argv: "{{ totemd_command + ['create', totemd_cluster_name, '--transport', totemd_transport] + totemd_node_options }}"
  when: inventory_hostname == totemd_inviter and totemd_cluster_id == ''
  changed_when: true
  any_errors_fatal: true

- name: Enable and start the daemon
  ansible.builtin.systemd_service:
    name: "{{ totemd_service }}"
    enabled: true
    state: started
  when: inventory_hostname == totemd_inviter or totemd_cluster_id != ''

- name: Wait for quorum
  ansible.builtin.command:
    argv: "{{ totemd_command + ['wait-quorum', '--timeout=120'] }}"
  when: inventory_hostname == totemd_inviter
  changed_when: false
  any_errors_fatal: true

- name: Apply the settings
  ansible.builtin.command:
    argv: >-
      {{ totemd_command + ['config', 'unset' if item.value is none else 'set']
         + (['--dry-run'] if ansible_check_mode else [])
         + ['--', item.key] + ([] if item.value is none else [item.value | string]) }}
    expand_argument_vars: false
  loop: "{{ totemd_settings | dict2items }}"
  when: inventory_hostname == totemd_inviter and (totemd_cluster_id != '' or not ansible_check_mode)
  register: totemd_setting
  changed_when:
    - totemd_setting.rc == 0
    - (totemd_setting.stdout | from_json).changed or 'difference' in (totemd_setting.stdout | from_json)
  check_mode: false
  any_errors_fatal: true

- name: Report new nodes in check mode
  ansible.builtin.debug:
    msg: This host would become a node of {{ totemd_cluster_name }}.
  when: ansible_check_mode and totemd_cluster_id == ''
  changed_when: true

- name: Add the new nodes
  ansible.builtin.include_tasks: join.yml
  when: inventory_hostname != totemd_inviter and totemd_cluster_id == '' and not ansible_check_mode
