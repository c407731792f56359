---
- name: Install the node
  ansible.builtin.include_tasks: install.yml
  when: appliance_package != "" or appliance_binary != "" or appliance_settings != {}

# A node that has just started needs a moment to find its leader.
- name: Read the state of the node
  appliance.firewall.node_info:
  register: appliance_node
  retries: 10
  delay: 2

- name: Require the program
  ansible.builtin.fail:
    msg: appliance is not installed on this host; set appliance_package or appliance_binary
  when:
    - appliance_node.program is none
    - not ansible_check_mode or (appliance_package == "" and appliance_binary == "")

- name: Form the cluster and apply the policy
  vars:
    appliance_nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'appliance_node') }}"
  block:
    # In check mode, a host can still lack the program.
    - name: Form the cluster
      ansible.builtin.include_tasks: cluster.yml
      when: appliance_nodes | map(attribute='program') is all

    # The node cannot check a line about a host that is not a member yet.
    - name: Apply the policy
      ansible.builtin.include_tasks: policy.yml
      when:
        - appliance_nodes | map(attribute='program') is all
        - appliance_nodes | map(attribute='cluster') | unique | list == [appliance_first_node.cluster]
