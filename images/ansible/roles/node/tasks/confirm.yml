---
# Keeps the trial `appliance_trial` if every host of the play accepts a new connection. Otherwise it ends the trial, and fails.

- name: Find out whether this host is restricted
  appliance.firewall.node_info:
  ignore_errors: true
  ignore_unreachable: true
  register: appliance_member

# A connection that a host accepts before it enforces the trial proves nothing.
- name: Wait until this host enforces the trial
  appliance.firewall.trial:
    name: "{{ appliance_trial }}"
    state: in_force
  ignore_errors: true
  ignore_unreachable: true
  register: appliance_in_force

# The connection that ControlPersist keeps open works under any policy, and this module closes it first. In ansible-core 2.14,
# `meta: reset_connection` leaves it open if ansible_ssh_common_args has a template, as it often has for a jump host.
- name: Open a new connection
  ansible.builtin.wait_for_connection:
    timeout: 5
  check_mode: false
  ignore_errors: true
  register: appliance_login

- name: Note the result of this host
  ansible.builtin.set_fact:
    appliance_result:
      host: "{{ inventory_hostname }}"
      reachable: "{{ appliance_login is succeeded }}"
      may_write: "{{ not (appliance_restricted | bool or appliance_member.restricted | default(false)) }}"
      problem: >-
        {{ inventory_hostname ~ ' accepted no new connection' if appliance_login is failed
           else '' if appliance_in_force.phase is defined
           else inventory_hostname ~ ': ' ~ appliance_in_force.msg }}

- name: Decide about the trial
  vars:
    appliance_results: "{{ ansible_play_hosts | map('extract', hostvars, 'appliance_result') | list }}"
    appliance_problems: "{{ appliance_results | map(attribute='problem') | select | list }}"
    # A restricted host can neither confirm nor abort.
    appliance_deciders: "{{ appliance_results | selectattr('may_write') | list }}"
    appliance_decider: "{{ appliance_deciders | map(attribute='host') | first | default(inventory_hostname) }}"
    appliance_reachable: "{{ appliance_deciders | selectattr('reachable') | map(attribute='host') | list }}"
  block:
    # The node refuses while another host is slow to answer.
    - name: Keep the change
      appliance.firewall.trial:
        name: "{{ appliance_trial }}"
        state: confirmed
      when: appliance_problems == []
      run_once: true
      delegate_to: "{{ appliance_decider }}"
      until: appliance_kept is succeeded
      retries: 2
      delay: 2
      ignore_errors: true
      ignore_unreachable: true
      register: appliance_kept

    - name: Take the change back
      when: appliance_kept.phase is undefined
      block:
        # If no host is reachable, each returns to the stored policy when the time of the trial is over.
        - name: Abort the trial on a host that is reachable
          appliance.firewall.trial:
            name: "{{ appliance_trial }}"
            state: ended
          when: appliance_reachable[:1] == [inventory_hostname]
          ignore_errors: true
          ignore_unreachable: true
          register: appliance_aborted

        - name: Wait until the host is reachable again
          ansible.builtin.wait_for_connection:
            timeout: "{{ appliance_trial_seconds | int + 60 }}"

        # The cluster closes an expired trial some seconds after the hosts, and would refuse the next one until then.
        - name: Close the trial
          appliance.firewall.trial:
            name: "{{ appliance_trial }}"
            state: ended
          run_once: true
          delegate_to: "{{ appliance_decider }}"
          until: appliance_ended is succeeded
          retries: 2
          delay: 2
          register: appliance_ended

        # A confirmation can take effect although its response was lost.
        - name: Report the failure
          ansible.builtin.fail:
            msg: >-
              The change was not kept, and the earlier policy is in force: {{ appliance_problems | join('; ') or appliance_kept.msg }}
          when: appliance_ended.phase != "Confirmed"
