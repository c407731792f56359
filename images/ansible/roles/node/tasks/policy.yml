---
# A cluster has one open trial at a time, so one host starts the trial for all.
- name: Start the change
  run_once: true
  vars:
    appliance_absent: >-
      {{ appliance_node.members | difference(appliance_nodes | map(attribute='name')) | difference(appliance_unchecked_hosts) | sort }}
    appliance_open: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('appliance_needs_protection') | map(attribute='appliance_node.name') }}
  block:
    - name: Note whether this host needs protection
      ansible.builtin.set_fact:
        appliance_needs_protection: "{{ appliance_protect | bool and not appliance_node.has_endpoint }}"
      run_once: false

    # A host with an endpoint stays as it is, so the role never takes back what a rules file has set.
    - name: Protect the hosts that have no endpoint
      appliance.firewall.protect:
        hosts: "{{ appliance_open }}"
        confirm: "{{ appliance_trial_seconds | int or omit }}"
        reason: "{{ appliance_reason }}"
      when: appliance_rules_file == "" and appliance_open != []
      register: appliance_protected

    - name: Find out whether the file narrows SSH
      appliance.firewall.rules_file:
        src: "{{ appliance_rules_file }}"
        lists: "{{ appliance_rules_lists }}"
      check_mode: true
      diff: false
      changed_when: false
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
      when: appliance_rules_file != ""
      register: appliance_synced

- name: Confirm the trial
  ansible.builtin.include_tasks: confirm.yml
  vars:
    appliance_trial: "{{ appliance_protected.trial | default(appliance_synced.trial) | default(none) }}"
  when: appliance_trial is not none
