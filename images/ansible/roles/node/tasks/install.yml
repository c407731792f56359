---
- name: Require one source
  ansible.builtin.fail:
    msg: set only one of appliance_package and appliance_binary
  when: appliance_package != "" and appliance_binary != ""

# The name and the address of a node must be set before its first start.
- name: Write the settings
  when: appliance_settings not in [{}, none]
  block:
    - name: Create the folder of the settings
      ansible.builtin.file:
        path: /etc/appliance
        state: directory
        mode: "0755"

    - name: Write config.yaml
      ansible.builtin.copy:
        content: "{{ appliance_settings | to_nice_yaml }}"
        dest: /etc/appliance/config.yaml
        mode: "0600"
      # The file can have the password of a proxy.
      diff: false
      register: appliance_config

- name: Install the program
  when: appliance_package != "" or appliance_binary != ""
  vars:
    appliance_suffix: "{{ '.rpm' if appliance_package.endswith('.rpm') else '.deb' if appliance_package != '' else '' }}"
    appliance_copy: /var/cache/appliance/appliance{{ appliance_suffix }}
  block:
    - name: Look for nft
      ansible.builtin.stat:
        path: /usr/sbin/nft
        get_checksum: false
      register: appliance_nft

    - name: Install nftables
      ansible.builtin.package:
        name: nftables
        update_cache: true
      when: not appliance_nft.stat.exists

    - name: Create the folder for the copy
      ansible.builtin.file:
        path: "{{ appliance_copy | dirname }}"
        state: directory
        mode: "0755"

    - name: Copy the package or the binary
      ansible.builtin.copy:
        src: "{{ appliance_package or appliance_binary }}"
        dest: "{{ appliance_copy }}"
        mode: "{{ '0644' if appliance_package != '' else '0755' }}"
      diff: false
      register: appliance_copied

    # An upgrade restarts the node, and the cluster loses its quorum if all do that at once.
    - name: Install the Debian package
      ansible.builtin.apt:
        deb: "{{ appliance_copy }}"
      when: appliance_suffix == ".deb" and not (ansible_check_mode and appliance_copied is changed)
      throttle: 1
      register: appliance_from_deb

    # The RPM has no signature. dnf succeeds even if the node does not start, which the last task of this file notices.
    - name: Install the RPM
      ansible.builtin.dnf:
        name: "{{ appliance_copy }}"
        disable_gpg_check: true
      when: appliance_suffix == ".rpm" and not (ansible_check_mode and appliance_copied is changed)
      throttle: 1
      register: appliance_from_rpm

    - name: Read the checksum of the installed binary
      ansible.builtin.stat:
        path: /usr/local/bin/appliance
      when: appliance_binary != ""
      register: appliance_installed

    - name: Install the binary and its units
      ansible.builtin.command:
        argv: ["{{ appliance_copy }}", install]
      when:
        - appliance_binary != ""
        - not ansible_check_mode
        - appliance_installed.stat.checksum | default("") != appliance_copied.checksum
      changed_when: true
      throttle: 1
      register: appliance_from_binary

- name: Run the node, now and after a boot
  ansible.builtin.systemd_service:
    name: appliance.service
    enabled: true
    state: "{{ 'restarted' if appliance_config is changed and not appliance_is_restarted else 'started' }}"
  vars:
    appliance_is_restarted: "{{ appliance_from_deb is changed or appliance_from_rpm is changed or appliance_from_binary is changed }}"
  when: not (ansible_check_mode and appliance_copied is changed)
  throttle: 1
