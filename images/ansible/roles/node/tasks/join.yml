---
- name: Join the cluster
  when: appliance_node.cluster != appliance_first_node.cluster
  block:
    - name: Require a host that is in no other cluster
      ansible.builtin.fail:
        msg: >-
          {{ appliance_node.name }} is a member of another cluster than {{ appliance_first }}.
          Take it out of that cluster first, or name a member of that cluster in appliance_first_host.
      when: appliance_node.members | length > 1

    - name: Require a host that may create the token
      ansible.builtin.fail:
        msg: >-
          {{ appliance_node.name }} cannot join through {{ appliance_first }}, which is restricted.
          Add an unrestricted member to the play, or name one in appliance_first_host.
      when: appliance_first_node.restricted or not hostvars[appliance_first].appliance_may_write | default(true)

    - name: Create a token for this host alone
      ansible.builtin.command:
        argv: "{{ appliance_command + (['--restricted'] if appliance_restricted | bool else []) }}"
      vars:
        appliance_command:
          - "{{ appliance_first_node.program }}"
          - ctl
          - token
          - create
          - --uses=1
          - --ttl=15m
          - --node-name={{ appliance_node.name }}
          - --output=json
      delegate_to: "{{ appliance_first }}"
      when: not ansible_check_mode
      changed_when: true
      # The next task shows the error, which no_log would hide.
      failed_when: false
      no_log: true
      register: appliance_token

    - name: Require the token
      ansible.builtin.fail:
        msg: "{{ appliance_first }} has created no token: {{ appliance_token.stderr }}"
      when: not ansible_check_mode and appliance_token.rc != 0

    - name: Join with the token
      appliance.firewall.join:
        address: "{{ appliance_join_address or appliance_first_node.address }}"
        token: "{{ '' if ansible_check_mode else (appliance_token.stdout | from_json).token }}"
        keep_rules: "{{ appliance_keep_rules | bool }}"

    - name: Report the join in check mode
      ansible.builtin.debug:
        msg: >-
          {{ appliance_node.name }} would join the cluster of {{ appliance_first }}{{ ' as a restricted host' if appliance_restricted | bool else '' }}.
          The policy can be checked only after that.
      when: ansible_check_mode

# A skipped task would replace the registered state, so this one runs on all hosts.
- name: Read the state after the joins
  appliance.firewall.node_info:
  register: appliance_node
  until: appliance_node is succeeded
  retries: 10
  delay: 2
