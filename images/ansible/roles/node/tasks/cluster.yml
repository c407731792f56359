---
# A new host at the top of the inventory must join the existing cluster, and not the reverse.
- name: Choose the host whose cluster the others join
  ansible.builtin.set_fact:
    appliance_first: "{{ appliance_first_host or ansible_play_hosts[appliance_sizes.index(appliance_sizes | max)] }}"
  vars:
    appliance_sizes: "{{ appliance_nodes | map(attribute='members') | map('length') | list }}"
  run_once: true

- name: Read the state of that host
  appliance.firewall.node_info:
  delegate_to: "{{ appliance_first }}"
  run_once: true
  register: appliance_first_node
  failed_when: appliance_first_node is failed or appliance_first_node.program is none

- name: Report the join in check mode
  ansible.builtin.debug:
    msg: "{{ appliance_node.name }} would join the cluster of {{ appliance_first }}. The policy can be checked only after that."
  changed_when: true
  when: ansible_check_mode and appliance_node.cluster != appliance_first_node.cluster

- name: Join the other hosts
  ansible.builtin.include_tasks: join.yml
  when:
    - not ansible_check_mode
    - appliance_nodes | map(attribute='cluster') | unique | list != [appliance_first_node.cluster]
