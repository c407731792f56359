# shellcheck shell=sh
# Virtual machines with Debian and systemd. Machine N is called vmN, and has the address 10.9.0.N on a bridge without a route to
# anywhere else. It answers on the ports 8055 and 8080, and has a second disk on /srv.

disks=$PWD/target/tools/machines
work=$PWD/target/boot

step() { say "$(date +%T) $*"; }

# make_disk NAME SUITE PACKAGES: an installation of this release, with its kernel beside it.
make_disk() (
	disk=$disks/$1 root=$disks/$1/root
	recipe="$* $(sed -n '/^make_disk/,/^)/p' tests/boot/machines.sh | cksum)"
	[ "$(cat "$disk/recipe" 2>/dev/null)" != "$recipe" ] || exit 0
	say "installing Debian $2 into $disk"
	rm -rf "$disk"
	mkdir -p "$disk"
	[ -e "$disks/key" ] || ssh-keygen -q -t ed25519 -N '' -f "$disks/key"
	mmdebstrap --quiet --variant=apt --include=systemd-sysv,udev,dbus,linux-image-cloud-amd64,e2fsprogs,dropbear,nftables,fail2ban \
		--include="python3-systemd,iptables,busybox-static,$3" "$2" "$root" "$(debian_mirror)"
	install -D -m 600 "$disks/key.pub" "$root/root/.ssh/authorized_keys"
	# The kernel's command line names the host. apt has no network.
	rm -f "$root/etc/hostname" "$root/etc/apt/sources.list" "$root/etc/systemd/system/timers.target.wants/"*
	# On a busy host, udev needs longer than the usual 90 seconds, after which the boot would stop.
	printf '/dev/vda / ext4 defaults 0 0\n/dev/vdb /srv ext4 errors=remount-ro,x-systemd.device-timeout=10min 0 2\n' >"$root/etc/fstab"
	for n in 1 2 3; do
		printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=10.9.0.%s/24\nGateway=10.9.0.254\nLinkLocalAddressing=no\n' $n $n \
			>"$root/etc/systemd/network/$n.network"
	done
	printf '[Socket]\nListenStream=8055\nListenStream=8080\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' >"$root/etc/systemd/system/echo.socket"
	printf '[Service]\nExecStart=/bin/cat\nStandardInput=socket\n' >"$root/etc/systemd/system/echo@.service"
	chroot "$root" systemctl --quiet enable systemd-networkd echo.socket
	chroot "$root" systemctl --quiet disable fail2ban
	cp "$root"/boot/vmlinuz-* "$disk/vmlinuz"
	cp "$root"/boot/initrd.img-* "$disk/initrd"
	mke2fs -q -t ext4 "$disk/data.img" 400M >/dev/null
	mke2fs -q -t ext4 -d "$root" "$disk/root.img" 3G >/dev/null
	rm -rf "$root"
	echo "$recipe" >"$disk/recipe"
)

# Two tests share this disk.
make_docker_disk() { make_disk docker bookworm docker.io,apparmor,wireguard-tools,nmap,iproute2; }

# Empties the folder for logs, and makes the bridge. The caller is in a network namespace of its own.
prepare() {
	rm -rf "$work"
	mkdir -p "$work"
	trap stop_all EXIT
	trap 'exit 1' INT TERM
	ip link set lo up
	ip link add lan up type bridge
	ip address add 10.9.0.254/24 dev lan
	nft add table ip probe '{ chain in { type filter hook input priority 0; }; chain out { type filter hook output priority 0; }; }'
}

# start N DISK. The disks keep their changes until the machine stops.
start() {
	disk=$disks/$2 mac=52:54:00:00:00:0$1
	ip tuntap add "tap$1" mode tap
	ip link set "tap$1" up master lan
	# So packets reach the machine from the first moment of its network.
	ip neighbour replace "10.9.0.$1" lladdr "$mac" dev lan
	# The console lists the units, so that it shows where a boot has stopped. An emulated processor needs no mitigations.
	options="root=/dev/vda rw console=ttyS0 quiet systemd.show_status=yes mitigations=off systemd.hostname=vm$1"
	# Emulation works everywhere. KVM can hang if this host is a virtual machine itself.
	qemu-system-x86_64 -accel tcg -cpu max -m 1G -display none -serial "file:$work/vm$1.log" -snapshot -device virtio-rng-pci \
		-kernel "$disk/vmlinuz" -initrd "$disk/initrd" -append "$options" \
		-drive "file=$disk/root.img,format=raw,if=virtio" -drive "file=$disk/data.img,format=raw,if=virtio" \
		-nic "tap,ifname=tap$1,script=no,downscript=no,model=virtio-net-pci,mac=$mac" -pidfile "$work/vm$1.pid" -daemonize
}

# stop NAME: ends a process of this test.
stop() {
	process=$(cat "$work/$1.pid")
	rm "$work/$1.pid"
	kill "$process" 2>/dev/null || true
}

stop_all() { for file in "$work"/*.pid; do [ ! -e "$file" ] || stop "$(basename "$file" .pid)"; done; }

# on N COMMAND: runs a shell command in a new SSH login, so each call also shows that the administrator is not locked out.
on() {
	address=10.9.0.$1
	shift
	ssh -F /dev/null -i "$disks/key" -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error \
		-o ConnectTimeout=30 -o ServerAliveInterval=20 -o KexAlgorithms=curve25519-sha256 "root@$address" "PATH=/usr/local/bin:/usr/sbin:/usr/bin; $*"
}

# copy N FILE NAME
copy() { on "$1" "cat >$3" <"$2"; }

# eventually COMMAND...: repeats a command for up to ten minutes, because an emulated reboot takes minutes.
eventually() {
	deadline=$(($(date +%s) + 600))
	until "$@" >"$work/last" 2>&1; do
		[ "$(date +%s)" -lt $deadline ] || fail "still fails: $*: $(cat "$work/last")"
		sleep 2
	done
}

# prints TEXT COMMAND...: whether the output has this text, whatever the exit status.
prints() {
	text=$1
	shift
	"$@" >"$work/output" 2>&1 || true
	grep -qF -- "$text" "$work/output" || { cat "$work/output" && say "the output of \"$*\" lacks \"$text\"" && return 1; }
}

reboot() {
	before=$(on "$1" cat /proc/sys/kernel/random/boot_id)
	on "$1" 'systemctl reboot' || true
	eventually on "$1" "! grep -q $before /proc/sys/kernel/random/boot_id && systemctl is-active multi-user.target"
}

# answers N PORT: whether the machine responds to a new connection.
answers() { hping3 --quiet --syn --count 2 --destport "$2" "10.9.0.$1" >/dev/null 2>&1; }

packets() { nft list counter ip probe "$1" | sed -n 's/.*packets \([0-9]*\).*/\1/p'; }

# probe N: from now on, 200 new connections a second go to port 8055 of this machine. Any response counts, also a reset.
probe() {
	nft "add counter ip probe sent$1; add counter ip probe answered$1;
		add rule ip probe out ip daddr 10.9.0.$1 tcp dport 8055 tcp flags syn counter name sent$1;
		add rule ip probe in ip saddr 10.9.0.$1 tcp sport 8055 counter name answered$1"
	hping3 --quiet --syn --interval u5000 --destport 8055 "10.9.0.$1" >/dev/null 2>&1 &
	echo $! >"$work/probe$1.pid"
}

# never_open N: no packet was answered so far, and the probe still runs.
never_open() {
	sent=$(packets "sent$1")
	sleep 1
	[ "$(packets "sent$1")" -gt "$sent" ] || fail "the probe of vm$1 sends nothing"
	[ "$(packets "answered$1")" = 0 ] || fail "vm$1 has answered $(packets "answered$1") of $sent packets to a denied port"
	say "vm$1 has answered none of $sent packets"
}

has_answered() { [ "$(packets "answered$1")" -gt 0 ]; }
