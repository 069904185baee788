- name: Set up a totemd cluster
  hosts: totemd
  become: true
  gather_facts: false
  roles: [totemd]
