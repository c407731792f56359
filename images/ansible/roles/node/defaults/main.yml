---
# meta/argument_specs.yml describes the variables.
appliance_package: ""
appliance_binary: ""
appliance_settings: {}
appliance_first_host: ""
appliance_join_address: ""
appliance_keep_rules: false
appliance_restricted: false
# This is false, except in the last task of tasks/main.yml, which must find out whether the user has set the variable.
appliance_protect: "{{ appliance_protect_if_unset | default(false) }}"
appliance_rules_file: ""
appliance_rules_lists: []
appliance_reason: Ansible
appliance_trial_seconds: 120
appliance_unchecked_hosts: []
