---
- name: Join the cluster
  when: appliance_node.cluster != appliance_first_node.cluster
  block:
    - name: Create a token for this host alone
      ansible.builtin.command:
        argv:
          - "{{ appliance_first_node.program }}"
          - ctl
          - token
          - create
          - --uses=1
          - --ttl=15m
          - --node-name={{ appliance_node.name }}
          - --output=json
      delegate_to: "{{ appliance_first }}"
      changed_when: true
      # The next task shows the error, which no_log would hide.
      failed_when: false
      no_log: true
      register: appliance_token

    - name: Require the token
      ansible.builtin.fail:
        msg: "{{ appliance_first }} has created no token: {{ appliance_token.stderr }}"
      when: appliance_token.rc != 0

    - name: Join with the token
      appliance.firewall.join:
        address: "{{ appliance_join_address or appliance_first_node.address }}"
        token: "{{ (appliance_token.stdout | from_json).token }}"

# A skipped task would replace the registered state, so this one runs on all hosts.
- name: Read the state after the joins
  appliance.firewall.node_info:
  register: appliance_node
  retries: 10
  delay: 2
