# shellcheck shell=bash
# The situations that `record` goes through, each with the commands whose text the tests compare. Each situation builds on the one before.

# One host that is not protected, and has neither rules nor traffic.
for host in web1 web2 db1; do listen $host sshd 22; done
listen web1 nginx 80
listen web1 nginx 443
listen web1 node_exporter 9100
listen web1 redis 6379
listen db1 postgres 5432
listen db1 pgbouncer 6432
start_node web1
wait_until 'the ports of web1' shows redis status
record new-host <<'END'
status
status --all
status 203.0.113.7
status web7
status role=db
trace 10.0.0.9 web1:22
trace 192.0.2.1 192.0.2.2:80
drops
flows
history
history bans
report
drops --json
trace 10.0.0.9 web1:22 --json
END

# Three hosts with everyday rules. web2 is not protected yet.
add_member db1
add_member web2
change protect --yes --ssh-port 22 --label role=web,env=prod --allow https
change protect db1 --yes --ssh-port 22 --ssh-from 10.0.0.0/24 --label role=db
change allow http --comment 'the current policy of appliance ctl x'
change deny http --from 198.51.100.0/24
change allow postgresql --from role=web --to role=db --comment 'shop orders' --reason 'ticket 88'
change allow 9100/tcp --from fd00::/64
change allow 873/tcp --from 10.0.0.9 --for 2h
change allow 8443/tcp --limit 6/30s
change allow vrrp --from db1
change deny smtp --out --reject
change block 10.0.0.66 --for 5h --reason 'scans us'
change block 203.0.113.7 --by webshop --for 3d --reason 'guesses vouchers'
printf '192.0.2.128/25\n2001:db8:bad::/48\n' >drop.txt
change block -f drop.txt --list spamhaus
change never-block 10.0.7.0/24
record rules <<'END'
status
status -o wide
status role=db
status web2
status --all
status 80
status 5432 --all
status 9999/udp db1 web2
status 10.0.0.66
status 203.0.113.7
status 2001:db8:bad::1
trace role=web db1:postgresql
trace role=web db1:postgresql --rules
trace 10.0.0.9 db1:5432
trace 10.0.0.9 web1:22
trace 10.0.0.9 web1:ping
trace 10.0.0.9 web1:873
trace 198.51.100.5 web1:80
trace 10.0.0.66 web1:443
trace fd00::9 [fd00::1]:9100
trace 10.0.0.9 web1:9100 --rules
trace web1 10.0.0.9:25
trace db1 web1/vrrp
report
export
END

# Allowed and denied connections, a broadcast, a blocked address and a scanner.
ip -n client address add 10.0.0.66/24 dev eth0
send client 10.0.0.9 10.0.0.1 tcp 443 443 443 6379 6379 6379 6379
send client fd00::9 fd00::1 tcp 9100 9100 6379 6379 6379
send client 10.0.0.9 10.0.0.3 tcp 5432 5432 6432
send web1 10.0.0.1 10.0.0.3 tcp 5432 5432 5432 5432
send web1 10.0.0.1 10.0.0.9 tcp 25
send client 10.0.0.9 10.0.0.255 udp 137
send client 10.0.0.66 10.0.0.1 tcp 443
ip -n client address add 10.0.0.77/24 dev eth0
send client 10.0.0.77 10.0.0.3 tcp {1001..1025}
wait_until 'the last packet' shows 10.0.0.77 drops --scans --port 1025
record traffic <<'END'
drops
drops web1 --all
drops web1 -o wide
drops --limit 2
drops --port 4444
flows --limit 8
flows --verdict allow --port 5432
flows --address fd00::9
status db1
suggest --to role=db
END

# The plans of some changes, with the clients of that traffic.
record plans <<'END'
protect web2 --ssh-port 22 --ssh-from 10.0.0.0/24 --label role=db --dry-run
protect web2 --ssh-port 22 --ssh-from 10.0.0.0/24 --label role=db --dry-run -o wide
label db1 role=app --impact
deny https --from 10.0.0.0/28 --impact
allow https --from 10.0.0.9 --impact
unprotect db1 --impact
END

# Changes that are taken back, and a denied connection that a later rule allows.
change allow 6379/tcp --from 10.0.0.9
change allow 7001/tcp,7002/tcp,7003/tcp,7004/tcp,7005/tcp,7006/tcp --reason 'load test'
change undo --now
change unblock 203.0.113.7 --by webshop
change label db1 site=berlin
record history <<'END'
history
history --limit 4 -o wide
history --limit 3 --commands
history --since 1m
history --author root --limit 1
history 203.0.113.7
history hostendpoint
history db1
history --search 5432
history 9999
drops --port 6379
END

# web1 is the gateway of an inner network.
ip netns add inner
ip -n web1 link add eth1 type veth peer name eth0 netns inner
ip -n web1 address add 10.0.1.1/24 dev eth1
ip -n inner address add 10.0.1.2/24 dev eth0
ip -n web1 link set eth1 up
ip -n inner link set eth0 up
ip -n inner route add default via 10.0.1.1
setsid --fork ip netns exec inner serve nginx 80
on web1 sh -c 'echo 0 >/proc/sys/net/ipv4/ip_forward'
change port-forward 8080/tcp --to 10.0.1.2:80 --comment shop
change port-forward 2222/tcp --to 10.0.1.2:22 --from 10.0.0.9 --for 3h
change masquerade --on eth1 --out-on eth0
send client 10.0.0.9 10.0.0.1 tcp 8080
send client 10.0.0.77 10.0.0.1 tcp 2222
wait_until 'the denied connection' shows 2222/tcp drops --port 2222
record nat <<'END'
status
status --all
trace 10.0.0.9 10.0.0.1:8080
trace 10.0.0.9 10.0.0.1:8080 --rules
trace 10.0.0.8 10.0.0.1:2222
trace 10.0.1.2 10.0.0.9:443 --via web1
trace 10.0.0.9 10.0.1.2:443 --via web1
flows --address 10.0.0.9
history --limit 3
masquerade --on eth1 --out-on eth0 --remove --impact
deny http --forward --impact
END

# An open trial denies connections that have worked.
on web1 appliance deny postgresql --to db1 --confirm 10m --detach >>"$DEMO/changes.log" 2>&1
send web1 10.0.0.1 10.0.0.3 tcp 5432
wait_until 'the denied connection' shows 5432/tcp drops db1 --address 10.0.0.1
record trial <<'END'
status db1
status --all
trace 10.0.0.1 db1:5432
trace 10.0.0.1 db1:5432 --trial
drops --port 5432
END
on web1 appliance trial abort >>"$DEMO/changes.log"

# web2 only observes what its rules would deny.
listen web2 java 8055
change protect web2 --observe --yes --ssh-port 22 --allow https
send client 10.0.0.9 10.0.0.2 tcp 8055
wait_until 'the observed connection' shows 8055/tcp drops web2
record observed <<'END'
status web2
status --all
trace 10.0.0.9 web2:8055
drops web2
END

# Rules with long cells, and with each remark that `status` can make.
change protect web2 --yes --ssh-port 22 --outgoing closed --label role=a-rather-long-role,env=production
change allow 8055,8056,9000-9100/tcp --to web2 --from 2001:db8:1111:2222:3333:4444::/96,198.51.100.0/24,203.0.113.0/24,192.0.2.77
change allow 53 --on eth7 --for 3h --to web2
change allow 8057/tcp --from 10.0.0.3 --to web2
change deny 8057/tcp --to web2
change deny 6443/tcp --to web2
change allow 443/tcp --out --from web2 --to 192.0.2.0/25
change allow any --forward --on wg0 --out-on eth0 --at web2
send client fd00::9 fd00::2 tcp 8057 8057
wait_until 'the denied connection' shows 8057/tcp drops web2
record long-rules <<'END'
status web2
status --all
drops web2
flows web2 --port 8057
history --limit 8
report web2
unused --since 0s
trace 10.0.0.9 web2:8055 --rules
END

# A policy that was written in YAML, and a live trace of a packet that it denies.
change apply -f - <<'END'
apiVersion: projectcalico.org/v3
kind: GlobalNetworkPolicy
metadata: {name: backups}
spec:
  selector: role == 'db'
  order: 10
  ingress:
  - {action: Deny, protocol: TCP, source: {nets: [10.0.0.9/32]}, destination: {ports: [9102]}}
  - {action: Allow, protocol: TCP, source: {nets: [10.0.0.0/24]}, destination: {ports: [9102]}}
END
(
	wait_until 'the live trace' on db1 sh -c 'nft list ruleset | grep -q nftrace'
	send client 10.0.0.9 10.0.0.3 tcp 9102
) &
record yaml <<'END'
trace 10.0.0.9 db1:9102 --live
trace 10.0.0.8 db1:9102 --rules
status db1
drops --port 9102
history --limit 1
END

# A rule for forwarding stops a port forward, two rules are for all ports, one only limits, and one matches no host.
change deny http --forward
change allow any --from 10.0.1.2
change deny any --from 192.0.2.0/25
change allow ssh --limit 6/30s
change allow 7100/tcp --from role=mail
record overlaps <<'END'
status
status --all
END

# The node of db1 is down, and misses a change.
kill -KILL "$(<"$DEMO/db1.node")"
on web1 appliance deny postgresql --to db1 >>"$DEMO/changes.log" 2>&1
wait_until 'the loss of db1' shows disconnected get nodereport db1 -o yaml
record host-down <<'END'
status db1
status --all
trace 10.0.0.1 db1:5432
drops db1
flows --port 5432
report db1
allow 6432/tcp --to db1 --impact
END
