---
argument_specs:
  main:
    short_description: Install the node, form one cluster, and apply its rules
    description:
      - Each change of policy is a trial, which the role confirms only if every host of the play accepts a new SSH connection.
      - The play needs the default strategy, and no C(serial).
    options:
      appliance_package:
        description: The Debian package or the RPM on the controller. Without it and C(appliance_binary), the node must run already.
        type: str
      appliance_binary:
        description: The binary on the controller, for other distributions with systemd.
        type: str
      appliance_settings:
        description: The content of C(/etc/appliance/config.yaml). If it is empty, the file stays as it is.
        type: dict
      appliance_first_host:
        description:
          - The host of the inventory whose cluster the others join. It need not be in the play.
          - The default is the first of the hosts in the play whose cluster has the most members, preferably an unrestricted one.
        type: str
      appliance_join_address:
        description: The address for the join. The default is the one that the first host advertises.
        type: str
      appliance_keep_rules:
        description:
          - Whether a host with rules of its own brings them along when it joins. Otherwise the role fails for that host.
          - A rules file then replaces the rules, so add those that should stay to the file.
        type: bool
        default: false
      appliance_restricted:
        description:
          - Whether this host joins as a restricted host, which cannot change the rules of the cluster.
          - The role fails for a host that has joined without the restriction, and never lifts a restriction.
        type: bool
        default: false
      appliance_protect:
        description:
          - Without a rules file, whether the role protects this host if it has no endpoint yet.
          - That closes all ports except those of SSH and the cluster, also those of running services.
          - If you do not set this variable, the role warns of each host that stays open.
        type: bool
        default: false
      appliance_rules_file:
        description: The rules file on the controller. Its C(protect) lines alone decide which hosts are protected.
        type: str
      appliance_rules_lists:
        description: The files that the rules file names with C(-f).
        type: list
        elements: str
      appliance_reason:
        description: The reason that the history shows for a change.
        type: str
      appliance_trial_seconds:
        description: The duration of a trial. With 0, a change is no trial, and nothing checks the access.
        type: int
      appliance_unchecked_hosts:
        description: The members that may be missing in a play that narrows SSH.
        type: list
        elements: str
