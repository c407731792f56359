---
# A new host at the top of the inventory must join the existing cluster, and not the reverse.
- name: Choose the host whose cluster the others join
  ansible.builtin.set_fact:
    appliance_first: "{{ appliance_first_host or (appliance_largest | select('in', appliance_writers) | list + appliance_largest) | first }}"
  vars:
    appliance_sizes: "{{ appliance_nodes | map(attribute='members') | map('length') | list }}"
    appliance_largest: "{{ ansible_play_hosts | zip(appliance_sizes) | selectattr(1, 'eq', appliance_sizes | max) | map('first') | list }}"
  run_once: true

- name: Read the state of that host
  appliance.firewall.node_info:
  delegate_to: "{{ appliance_first }}"
  run_once: true
  register: appliance_first_node
  failed_when: appliance_first_node is failed or appliance_first_node.program is none

- name: Require the restriction of a host that need not join
  when:
    - appliance_restricted | bool
    - appliance_node.cluster == appliance_first_node.cluster
    - not appliance_node.restricted
  block:
    - name: Refuse to begin the cluster with this host
      ansible.builtin.fail:
        msg: >-
          {{ appliance_node.name }} has appliance_restricted, but the cluster cannot begin with a restricted host.
          Add an unrestricted host to the play, or name one in appliance_first_host.
      when: appliance_node.members | length == 1

    # The command prints what else the administrator must do, such as replacing the CA, so the role does not run it.
    - name: Refuse an unrestricted member
      ansible.builtin.fail:
        msg: >-
          {{ appliance_node.name }} has appliance_restricted, but is an unrestricted member already.
          Run `appliance member restrict {{ appliance_node.name }}` on another member, or remove the variable.

- name: Join the other hosts
  ansible.builtin.include_tasks: join.yml
  when: appliance_nodes | map(attribute='cluster') | unique | list != [appliance_first_node.cluster]
