---
# meta/argument_specs.yml describes the variables.
appliance_package: ""
appliance_binary: ""
appliance_settings: {}
appliance_first_host: ""
appliance_join_address: ""
appliance_restricted: false
appliance_protect: false
appliance_rules_file: ""
appliance_rules_lists: []
appliance_reason: Ansible
appliance_trial_seconds: 120
appliance_unchecked_hosts: []
