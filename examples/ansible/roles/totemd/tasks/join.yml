# no_log keeps the ticket out of Ansible's output and the hosts' journals. It also hides errors, so the last task
# reports them.
- name: Get a ticket
  ansible.builtin.command:
    argv: "{{ totemd_command + ['invite', '--node-name=' ~ totemd_node_name] }}"
  delegate_to: "{{ totemd_inviter }}"
  register: totemd_invite
  changed_when: totemd_invite.rc == 0
  failed_when: false
  no_log: true

- name: Join the cluster
  ansible.builtin.command:
    argv: "{{ totemd_command + ['join', '--if-needed'] + totemd_node_options }}"
    stdin: "{{ (totemd_invite.stdout | from_json).ticket }}"
  when: totemd_invite.rc == 0
  throttle: 1
  register: totemd_join
  changed_when: totemd_join.rc == 0 and (totemd_join.stdout | from_json).changed
  failed_when: false
  no_log: true

- name: Report a failed join
  ansible.builtin.fail:
    msg: "{{ totemd_last.stderr | default(totemd_last.msg, true) }}"
  vars:
    totemd_last: "{{ totemd_join if totemd_invite.rc == 0 else totemd_invite }}"
  when: totemd_last.rc != 0
