# shellcheck shell=sh
# Functions that install missing Debian packages. A script names what it needs with `need`, and then calls `install_packages`.

say() { echo "setup: $*" >&2; }
as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

# need PROGRAM PACKAGES: adds the packages to $packages if the program is missing.
packages=
need() { command -v "$1" >/dev/null || PATH="$PATH:/usr/sbin:/sbin" command -v "$1" >/dev/null || packages="$packages $2"; }

# What is needed to build a node and to run it. The C compiler is for lz4 in raft-engine.
need_for_node() {
	command -v cargo >/dev/null || { say "Rust is missing: install it from https://rustup.rs first"; exit 1; }

	need cc build-essential
	need nft nftables
	need ip iproute2
}

# Reads the package lists, at most once.
updated=
update() {
	[ -n "$updated" ] && return
	say "apt-get update"
	as_root apt-get update -q >/dev/null
	updated=yes
}

install_packages() {
	[ -n "$packages" ] || return 0
	command -v apt-get >/dev/null || { say "apt-get is missing; install these packages yourself:$packages"; exit 1; }

	update
	say "installing$packages"
	# shellcheck disable=SC2086 # $packages is a list
	as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends $packages >/dev/null
}
