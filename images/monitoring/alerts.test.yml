# promtool test rules alerts.test.yml. Each test lists all alerts that fire.
rule_files: [alerts.yml]
tests:
  - name: an election is no loss of the quorum
    interval: 1m
    input_series:
      - {series: 'appliance_raft_has_quorum{job="appliance", instance="a"}', values: 1x8 0 1}
    promql_expr_test:
      - expr: &firing group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []

  - name: no member has a quorum
    interval: 1m
    input_series:
      - {series: 'appliance_raft_has_quorum{job="appliance", instance="a"}', values: 1 0x10}
      - {series: 'appliance_raft_has_quorum{job="appliance", instance="b"}', values: 1 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceNoQuorum"}', value: 1}]}

  - name: an expired token is neither a lost quorum nor a lost member
    interval: 1m
    input_series:
      - {series: 'up{job="appliance", instance="a"}', values: 1 0x10}
      - {series: 'up{job="appliance", instance="b"}', values: 1 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceScrapeFailing"}', value: 1}]}

  - name: one member is cut off
    interval: 1m
    input_series:
      - {series: 'appliance_raft_has_quorum{job="appliance", instance="a"}', values: 1x10}
      - {series: 'appliance_raft_has_quorum{job="appliance", instance="b"}', values: 1 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceMemberNotFollowing", instance="b"}', value: 1}]}

  - name: a node is down
    interval: 1m
    input_series:
      - {series: 'up{job="appliance", instance="a"}', values: 1x10}
      - {series: 'up{job="appliance", instance="b"}', values: 1 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceMemberNotFollowing", instance="b"}', value: 1}]}

  - name: a member is removed or differs
    interval: 1m
    input_series:
      - {series: 'appliance_raft_removed{job="appliance", instance="a"}', values: 1x10}
      - {series: 'appliance_raft_diverged{job="appliance", instance="b"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceMemberNotFollowing", instance="a"}', value: 1}, {labels: '{alertname="ApplianceMemberNotFollowing", instance="b"}', value: 1}]}

  - name: a member stays behind, but not one that was scraped a moment earlier
    interval: 1m
    input_series:
      - {series: 'appliance_store_revision{job="appliance", instance="a"}', values: 100+10x10}
      - {series: 'appliance_store_revision{job="appliance", instance="b"}', values: 100x10}
      - {series: 'appliance_store_revision{job="appliance", instance="c"}', values: 99+10x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceMemberNotFollowing", instance="b"}', value: 1}]}

  - name: the kernel refuses the policy, but not on a node with --no-enforce
    interval: 1m
    input_series:
      - {series: 'appliance_enforcement_enabled{job="appliance", instance="a"}', values: 1x10}
      - {series: 'appliance_enforcing{job="appliance", instance="a"}', values: 0x10}
      - {series: 'appliance_disarmed{job="appliance", instance="a"}', values: 0x10}
      - {series: 'appliance_enforcement_enabled{job="appliance", instance="b"}', values: 0x10}
      - {series: 'appliance_enforcing{job="appliance", instance="b"}', values: 0x10}
      - {series: 'appliance_disarmed{job="appliance", instance="b"}', values: 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceMemberNotFollowing", instance="a"}', value: 1}]}

  - name: a host is open for longer than its set-up takes
    interval: 1m
    input_series:
      - {series: 'appliance_unprotected{job="appliance", instance="a"}', values: 1x10}
      - {series: 'appliance_unprotected{job="appliance", instance="b"}', values: 0x7 1x2}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceHostUnprotected", instance="a"}', value: 1}]}

  - name: unfiltered IPv6 is an alert, but an open interface is not
    interval: 1m
    input_series:
      - {series: 'appliance_host_gap{job="appliance", instance="a", kind="Ipv6"}', values: 1x10}
      - {series: 'appliance_host_gap{job="appliance", instance="b", kind="Interface"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceHostPartlyProtected", instance="a"}', value: 1}]}

  - name: a PolicyTest keeps failing while the leader changes
    interval: 1m
    input_series:
      - {series: 'appliance_policy_tests_failing{job="appliance", instance="a"}', values: 1x7 0x2}
      - {series: 'appliance_policy_tests_failing{job="appliance", instance="b"}', values: 0x7 1x2}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="AppliancePolicyTestFailing"}', value: 1}]}

  - name: a certificate has 13 days left, another 15
    interval: 1m
    input_series:
      - {series: 'appliance_certificate_expiry_time_seconds{job="appliance", instance="a"}', values: 1123200x70}
      - {series: 'appliance_certificate_expiry_time_seconds{job="appliance", instance="b"}', values: 1296000x70}
    promql_expr_test:
      - {expr: *firing, eval_time: 70m, exp_samples: [{labels: '{alertname="ApplianceCertificateExpiring", instance="a"}', value: 1}]}

  - name: repairs repeat, but one is no alert
    interval: 1m
    input_series:
      - {series: 'appliance_drift_repairs_total{job="appliance", instance="a"}', values: 0+1x10}
      - {series: 'appliance_drift_repairs_total{job="appliance", instance="b"}', values: 0x5 1x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceRepeatedDrift", instance="a"}', value: 1}]}

  - name: a disk has less space than the node needs
    interval: 1m
    input_series:
      - {series: 'appliance_disk_free_bytes{job="appliance", instance="a"}', values: 90x10}
      - {series: 'appliance_disk_needed_bytes{job="appliance", instance="a"}', values: 100x10}
      - {series: 'appliance_disk_free_bytes{job="appliance", instance="b"}', values: 110x10}
      - {series: 'appliance_disk_needed_bytes{job="appliance", instance="b"}', values: 100x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceDiskNearlyFull", instance="a"}', value: 1}]}

  - name: one node has lost its data, and another cannot write snapshots
    interval: 1m
    input_series:
      - {series: 'appliance_data_directory_lost{job="appliance", instance="a"}', values: 0x9 1}
      - {series: 'appliance_snapshots_failing{job="appliance", instance="b"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="ApplianceDataDirectoryLost", instance="a"}', value: 1}, {labels: '{alertname="ApplianceSnapshotsFailing", instance="b"}', value: 1}]}

  - name: one member reports about all hosts, and its own alert fires once
    interval: 1m
    input_series:
      - {series: 'appliance_host_info{job="appliance", instance="a", host="scraped"}', values: 1x70}
      - {series: 'appliance_host_gap{job="appliance", instance="a", kind="LocalRule"}', values: 1x70}
      - {series: 'appliance_member_gap{job="appliance", instance="a", host="scraped", kind="LocalRule"}', values: 1x70}
      - {series: 'appliance_member_gap{job="appliance", instance="a", host="local", kind="LocalRule"}', values: 1x70}
      - {series: 'appliance_member_connected{job="appliance", instance="a", host="lost"}', values: 0x70}
      - {series: 'appliance_member_connected{job="appliance", instance="a", host="healthy"}', values: 1x70}
      - {series: 'appliance_member_lag_revisions{job="appliance", instance="a", host="behind"}', values: 3x70}
      - {series: 'appliance_member_unprotected{job="appliance", instance="a", host="open"}', values: 1x70}
      - {series: 'appliance_member_unprotected{job="appliance", instance="a", host="partly"}', values: 0x70}
      - {series: 'appliance_member_gap{job="appliance", instance="a", host="partly", kind="Ipv6"}', values: 1x70}
      - {series: 'appliance_member_disk_low{job="appliance", instance="a", host="full"}', values: 1x70}
      - {series: 'appliance_member_certificate_expiry_time_seconds{job="appliance", instance="a", host="old"}', values: 1123200x70}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="ApplianceLocalRule", instance="a"}', value: 1}
          - {labels: '{alertname="ApplianceLocalRule", instance="local"}', value: 1}
          - {labels: '{alertname="ApplianceMemberNotFollowing", instance="lost"}', value: 1}
          - {labels: '{alertname="ApplianceMemberNotFollowing", instance="behind"}', value: 1}
          - {labels: '{alertname="ApplianceHostUnprotected", instance="open"}', value: 1}
          - {labels: '{alertname="ApplianceHostPartlyProtected", instance="partly"}', value: 1}
          - {labels: '{alertname="ApplianceDiskNearlyFull", instance="full"}', value: 1}
          - {labels: '{alertname="ApplianceCertificateExpiring", instance="old"}', value: 1}

  - name: another program drops allowed connections
    interval: 1m
    input_series:
      - {series: 'appliance_host_info{job="appliance", instance="a", host="scraped"}', values: 1x3}
      - {series: 'appliance_foreign_drop_problems{job="appliance", instance="a"}', values: 2x3}
      - {series: 'appliance_member_foreign_drop_problems{job="appliance", instance="a", host="scraped"}', values: 2x3}
      - {series: 'appliance_member_foreign_drop_problems{job="appliance", instance="a", host="device"}', values: 1x3}
      - {series: 'appliance_member_foreign_drop_problems{job="appliance", instance="a", host="healthy"}', values: 0x3}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="ApplianceAllowedButDropped", instance="a"}', value: 1}
          - {labels: '{alertname="ApplianceAllowedButDropped", instance="device"}', value: 1}

  - name: lost changes are reported at once, and once for the cluster
    interval: 1m
    input_series:
      - {series: 'appliance_host_gap{job="appliance", instance="a", kind="LostChanges"}', values: 1x3}
      - {series: 'appliance_member_gap{job="appliance", instance="b", host="device", kind="LostChanges"}', values: 1x3}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: [{labels: '{alertname="ApplianceLostChanges"}', value: 1}]}
