---
# Ansible's check of the variables accepts these values. Its filters then read null, `y` and `t` as false or 0, which would join a host
# without its restriction, leave it open, or skip the trial.
- name: Refuse variables without a clear value
  ansible.builtin.fail:
    msg: >-
      Nothing was changed on this host, because these variables are null or abbreviated: {{ appliance_unclear | join(', ') }}.
      Remove them, or give each a value, such as true or false for a switch.
  vars:
    appliance_is_unclear:
      appliance_package: "{{ appliance_package is none }}"
      appliance_binary: "{{ appliance_binary is none }}"
      appliance_rules_file: "{{ appliance_rules_file is none }}"
      appliance_trial_seconds: "{{ appliance_trial_seconds is none }}"
      appliance_restricted: "{{ appliance_restricted is none or appliance_restricted | lower in ['y', 't'] }}"
      appliance_protect: "{{ appliance_rules_file == '' and appliance_protect | lower in ['y', 't'] }}"
    appliance_unclear: "{{ appliance_is_unclear | dict2items | selectattr('value') | map(attribute='key') | list }}"
  when: appliance_unclear != []

- name: Install the node
  ansible.builtin.include_tasks: install.yml
  when: appliance_package != "" or appliance_binary != "" or appliance_settings not in [{}, none]

# A node that has just started needs a moment to find its leader. Before ansible-core 2.16, `retries` needs `until`.
- name: Read the state of the node
  appliance.firewall.node_info:
  register: appliance_node
  until: appliance_node is succeeded
  retries: 10
  delay: 2

- name: Require the program
  ansible.builtin.fail:
    msg: appliance is not installed on this host; set appliance_package or appliance_binary
  when:
    - appliance_node.program is none
    - not ansible_check_mode or (appliance_package == "" and appliance_binary == "")

# The variables of a role are missing in hostvars, so the other hosts need a fact.
- name: Note whether this host may change the cluster, and whether it is to be protected
  ansible.builtin.set_fact:
    appliance_may_write: "{{ not (appliance_restricted | bool or appliance_node.restricted | default(false)) }}"
    appliance_wants_protection: "{{ appliance_protect | bool }}"

- name: Form the cluster and apply the policy
  vars:
    appliance_nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'appliance_node') }}"
    appliance_writers: >-
      {{ ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'appliance_may_write')) | selectattr(1) | map('first') | list }}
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

# This task is outside of policy.yml, which check mode skips for new hosts.
- name: Warn of a host that stays open by default
  appliance.firewall.warn:
    msg: >-
      {{ inventory_hostname }} is not protected. To close its ports, set appliance_rules_file, or set appliance_protect to true.
      To leave it open without this warning, set appliance_protect to false.
  vars:
    appliance_protect_if_unset: true
  when:
    - appliance_rules_file == ""
    - not appliance_node.has_endpoint | default(false)
    # Only the default of appliance_protect is false in the earlier tasks and true in this one.
    - appliance_protect is none or (not appliance_wants_protection and appliance_protect | bool)
