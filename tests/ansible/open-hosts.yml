---
# edge.py runs this in check mode before the installation, and expects a warning only for shop1.
- name: Leave one host open on purpose, and one by default
  hosts: firewall
  become: true
  pre_tasks:
    - name: Set the variable for the server
      ansible.builtin.set_fact:
        appliance_protect: false
      when: inventory_hostname == "server1"
  roles:
    - appliance.firewall.node
  tasks:
    - name: Read the variable in a task of the user
      ansible.builtin.assert:
        that: appliance_protect is false
