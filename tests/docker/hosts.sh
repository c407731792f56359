# shellcheck shell=bash
# Builds the hosts of the recipes in the sandbox. The shell itself is on my-host (10.0.0.1), which runs Docker and the node.
# Its neighbour "client" (10.0.0.9) routes everything through my-host. "internet" (10.0.0.2) has no route, so it answers only after NAT.

if [ "$(command -v appliance)" != /opt/appliance ] || [ ! -d /machine ]; then
	echo 'This script changes the firewall, so it runs only in tests/docker/sandbox.' >&2
	exit 1
fi

. tests/docker/checks.sh

start_hosts() {
	make_network
	start_docker
	make_images
	start_node
}

# on HOST COMMAND...: runs a command in the network of a host or of a container.
on() {
	local network=/run/hosts/$1
	[ -e "$network" ] || network=$(docker inspect --format '{{.NetworkSettings.SandboxKey}}' "$1")
	nsenter --net="$network" "${@:2}"
}

make_network() {
	# A new namespace inherits this setting. Docker sets its FORWARD policy only if it has to switch forwarding on.
	sysctl -qw net.ipv4.ip_forward=0
	mkdir -p /run/hosts /srv/www
	echo 'It works!' >/srv/www/index.html

	ln -s /proc/$$/ns/net /run/hosts/my-host
	add_host switch
	on switch ip link add lan up type bridge
	plug my-host 10.0.0.1 switch lan
	ip route add default via 10.0.0.2

	add_host internet
	plug internet 10.0.0.2 switch lan
	serve internet 80

	add_host client
	plug client 10.0.0.9 switch lan
	on client ip route add default via 10.0.0.1
}

add_host() {
	touch "/run/hosts/$1"
	unshare --net="/run/hosts/$1" true
}

# plug HOST ADDRESS OTHER-HOST BRIDGE: connects the eth0 of a host to a bridge of the other host.
plug() {
	on "$3" ip link add "to-$1" up master "$4" type veth peer name eth0 netns "/run/hosts/$1"
	on "$1" ip address add "$2/24" dev eth0
	on "$1" ip link set eth0 up
	on "$1" ip link set lo up
}

# serve HOST PORT: httpd listens before it goes to the background.
serve() { on "$1" busybox httpd -p "$2" -h /srv/www; }

start_docker() {
	# With --rootless, dockerd needs no cgroups. Its rules in iptables are the usual ones.
	XDG_RUNTIME_DIR=/run dockerd --rootless --storage-driver vfs >>/var/log/docker.log 2>&1 &
	docker_process=$!
	eventually docker ps --quiet
}

stop_docker() {
	kill "$docker_process"
	wait "$docker_process"
}

# The images have the names and ports of those in the recipes, but both contain only a web server.
make_images() {
	local image
	for image in nginx:80 postgres:5432; do
		tar -c -C /usr/bin busybox -C /srv www |
			docker import --change "CMD [\"/busybox\", \"httpd\", \"-f\", \"-h\", \"/www\", \"-p\", \"${image#*:}\"]" \
				--change 'STOPSIGNAL SIGKILL' - "${image%:*}"
	done
}

# address_of CONTAINER
address_of() { docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$1"; }

# The node has only the capabilities that its unit gives it.
start_node() {
	local capabilities
	capabilities=$(sed -n 's/^CapabilityBoundingSet=//p' images/appliance.service | sed 's/ *CAP_/,+/g')

	setpriv --no-new-privs --bounding-set "-all${capabilities,,}" appliance run >>/var/log/node.log 2>&1 &
	node_process=$!
	eventually prints docker0 appliance status -o json | tail -n 1
}

stop_node() {
	kill "$node_process"
	wait "$node_process"
}

# Adds the host "laptop" (10.8.0.2), which sends everything through a tunnel to wg0. wireguard-go needs no kernel module.
start_wireguard() {
	local server_key laptop_key
	server_key=$(wg genkey)
	laptop_key=$(wg genkey)

	wireguard-go wg0 &>>/var/log/wireguard.log
	wg set wg0 private-key <(echo "$server_key") listen-port 51820 peer "$(wg pubkey <<<"$laptop_key")" allowed-ips 10.8.0.2
	ip address add 10.8.0.1/24 dev wg0
	ip link set wg0 up

	add_host laptop
	plug laptop 10.0.0.8 switch lan
	on laptop wireguard-go vpn &>>/var/log/wireguard.log
	wg set vpn private-key <(echo "$laptop_key") peer "$(wg pubkey <<<"$server_key")" allowed-ips 0.0.0.0/0 endpoint 10.0.0.1:51820
	on laptop ip address add 10.8.0.2/24 dev vpn
	on laptop ip link set vpn up
	on laptop ip route add default dev vpn
	on laptop ip route add 10.0.0.2 dev vpn
}

# Adds the guest "server" (10.0.1.2) at the bridge eth1.
start_guest() {
	ip link add eth1 up type bridge
	ip address add 10.0.1.1/24 dev eth1

	add_host server
	plug server 10.0.1.2 my-host eth1
	on server ip route add default via 10.0.1.1
	serve server 80
}
