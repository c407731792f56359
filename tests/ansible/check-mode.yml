---
# The modules `join` and `trial` in check mode. edge.py checks that they have changed nothing.
- name: Check the tasks of a user on a host without the program
  hosts: shop1
  become: true
  check_mode: true
  tags: fresh
  tasks:
    - name: Join without the token that an earlier task would have created
      appliance.firewall.join: {address: "10.0.0.1:6443", token: ""}
      register: result
      failed_when: result is failed or result is not changed

    - name: Confirm the trial that an earlier task would have started
      appliance.firewall.trial: {name: "{{ none }}", state: confirmed}
      register: result
      failed_when: result is failed or result is not changed

    - name: Refuse a text that is no token
      appliance.firewall.join: {address: "10.0.0.1:6443", token: hunter2}
      register: result
      failed_when: result is not failed or "not a join token" not in result.msg

- name: Check the tasks of a user on members
  hosts: server1
  become: true
  check_mode: true
  tags: joined
  tasks:
    - name: Repeat the join on both hosts
      appliance.firewall.join: {address: "10.0.0.1:6443", token: "{{ token }}"}
      delegate_to: "{{ item }}"
      loop: [server1, shop1]
      register: result
      failed_when: result is failed or result is changed

    - name: Refuse the token of another cluster
      appliance.firewall.join: {address: "10.0.0.9:6443", token: "at1.0000000000.{{ '0' * 32 }}.{{ '0' * 64 }}"}
      register: result
      failed_when: result is not failed or "has other members" not in result.msg

    - name: Read a file whose name comes from a lookup
      appliance.firewall.rules_file:
        src: "{{ lookup('ansible.builtin.pipe', 'echo /run/ansible-test/firewall.rules') }}"
        lists: "{{ query('ansible.builtin.pipe', 'echo tills.txt') }}"
      register: result
      failed_when: result is failed or result is changed

    - name: Start a real trial
      appliance.firewall.rule: {port: 8080/tcp, confirm: 600}
      check_mode: false
      register: rule

    - name: Check each state
      appliance.firewall.trial: {name: "{{ rule.trial }}", state: "{{ item.state }}"}
      loop:
        - {state: in_force, phase: Open, changed: false}
        - {state: confirmed, phase: Confirmed, changed: true}
        - {state: ended, phase: Aborted, changed: true}
      register: result
      failed_when: result is failed or result.phase != item.phase or result.changed != item.changed

    - name: Refuse a decision on the restricted host
      appliance.firewall.trial: {name: "{{ rule.trial }}", state: ended}
      delegate_to: shop1
      register: result
      failed_when: result is not failed or "restricted" not in result.msg

    - name: Abort the trial, which must still be open
      appliance.firewall.trial: {name: "{{ rule.trial }}", state: ended}
      check_mode: false
      register: result
      failed_when: result is failed or result is not changed

    - name: Repeat that
      appliance.firewall.trial: {name: "{{ rule.trial }}", state: ended}
      register: result
      failed_when: result is failed or result is changed

    - name: Refuse to confirm it now
      appliance.firewall.trial: {name: "{{ rule.trial }}", state: confirmed}
      register: result
      failed_when: result is not failed or "has ended" not in result.msg

    - name: Refuse an empty name outside check mode
      appliance.firewall.trial: {name: "", state: confirmed}
      check_mode: false
      register: result
      failed_when: result is not failed or "is empty" not in result.msg
