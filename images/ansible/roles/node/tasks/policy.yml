---
- name: Note whether this host needs protection
  ansible.builtin.set_fact:
    appliance_needs_protection: "{{ appliance_protect | bool and not appliance_node.has_endpoint }}"

- name: Report a host that stays open
  ansible.builtin.debug:
    msg: "{{ appliance_node.name }} accepts all traffic. To close its ports, set appliance_rules_file or appliance_protect."
  when: appliance_rules_file == "" and not appliance_node.has_endpoint and not appliance_needs_protection

# A cluster has one open trial at a time, so one host starts the trial for all.
- name: Start the change
  run_once: true
  vars:
    appliance_unchecked: >-
      {{ appliance_unchecked_hosts.replace(',', ' ').split() if appliance_unchecked_hosts is string else appliance_unchecked_hosts or [] }}
    appliance_absent: >-
      {{ appliance_node.members | difference(appliance_nodes | map(attribute='name')) | difference(appliance_unchecked) | sort }}
    appliance_open: >-
      {{ appliance_nodes | map(attribute='name') | zip(ansible_play_hosts | map('extract', hostvars, 'appliance_needs_protection'))
         | selectattr(1) | map('first') | list }}
    appliance_writer: "{{ appliance_writers | first | default(inventory_hostname) }}"
  block:
    - name: Require a host that may change the rules
      ansible.builtin.fail:
        msg: The rules were not applied, because all hosts of the play are restricted. Add an unrestricted member to the play.
      when: appliance_writers == [] and (appliance_rules_file != "" or appliance_open != [])

    # A host with an endpoint stays as it is, so the role never takes back what a rules file has set.
    - name: Protect the hosts that have no endpoint
      appliance.firewall.protect:
        hosts: "{{ appliance_open }}"
        confirm: "{{ appliance_trial_seconds | int or omit }}"
        reason: "{{ appliance_reason }}"
      delegate_to: "{{ appliance_writer }}"
      when: appliance_rules_file == "" and appliance_open != []
      register: appliance_protected

    - name: Find out whether the file narrows SSH
      appliance.firewall.rules_file:
        src: "{{ appliance_rules_file }}"
        lists: "{{ appliance_rules_lists }}"
      check_mode: true
      diff: false
      changed_when: false
      delegate_to: "{{ appliance_writer }}"
      when: appliance_rules_file != "" and appliance_absent != [] and appliance_trial_seconds | int > 0
      register: appliance_preview

    - name: Require all members for a change that narrows SSH
      ansible.builtin.fail:
        msg: >-
          Nothing was changed, because the file narrows SSH, and this play cannot check the access to {{ appliance_absent | join(', ') }}.
          Add them to the play, or to appliance_unchecked_hosts.
      when: "'NarrowsSsh' in appliance_preview.warning_reasons | default([])"

    - name: Make the cluster equal to the rules file
      appliance.firewall.rules_file:
        src: "{{ appliance_rules_file }}"
        lists: "{{ appliance_rules_lists }}"
        confirm: "{{ appliance_trial_seconds | int or omit }}"
        now: "{{ appliance_trial_seconds | int == 0 }}"
        reason: "{{ appliance_reason }}"
      delegate_to: "{{ appliance_writer }}"
      when: appliance_rules_file != ""
      register: appliance_synced

- name: Confirm the trial
  ansible.builtin.include_tasks: confirm.yml
  vars:
    appliance_trial: "{{ appliance_protected.trial | default(appliance_synced.trial) | default('', true) }}"
  when: appliance_trial != ""
