# shellcheck shell=sh
# Shared by the scripts that build and test packages. They run in the root of the repository.

say() { echo "$(basename "$0"): $*" >&2; }
fail() { say "$@" && exit 1; }

product_version() { sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml; }

# The revision is the number of commits, so apt and rpm take each later commit for an upgrade.
package_version() {
	[ "$(git rev-parse --is-shallow-repository)" = false ] || fail "the version needs the whole history: git fetch --unshallow"
	echo "$(product_version)-$(git rev-list --count HEAD)"
}

# maintainer_script FILE: the script with the shared functions in place of the line that reads them.
maintainer_script() { sed -e '\|^\. images/maintainer-functions.sh$|{r images/maintainer-functions.sh' -e 'd;}' "$1"; }

# run_rpmbuild FOLDER CPU VERSION COMPRESSION: writes an RPM into FOLDER/RPMS, from the files that images/package has prepared in the folder.
run_rpmbuild() {
	rpmbuild -bb --quiet --target "$2-linux" --define "_topdir $1" --define "_dbpath $1/database" --define "_binary_payload $4" \
		--define "appliance_work $1" --define "appliance_version ${3%-*}" --define "appliance_revision ${3##*-}" images/rpm/appliance.spec >/dev/null
}

# The address of the mirror that this host uses.
# shellcheck disable=SC2016 # apt replaces the variable
debian_mirror() { echo "${DEBIAN_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)}"; }

# unpack SUITE[:ARCH] FOLDER PACKAGES...: unpacks packages of a release of Debian, without installing them.
unpack() (
	suite=${1%:*} architecture=$(dpkg --print-architecture) folder=$2
	[ "$suite" = "$1" ] || architecture=${1#*:}
	shift 2
	say "unpacking $1 of $suite"
	rm -rf "$folder"
	mkdir -p "$folder/apt/lists/partial" "$folder/apt/cache"
	cd "$folder/apt" || exit
	echo "deb [arch=$architecture signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(debian_mirror) $suite main" >sources.list
	cat >apt.conf <<-EOF
		Dir::Etc::sourcelist "$PWD/sources.list"; Dir::Etc::sourceparts "/dev/null"; Dir::Cache "$PWD/cache";
		Dir::State::lists "$PWD/lists"; Dir::State::status "/dev/null"; APT::Sandbox::User "root"; APT::Architecture "$architecture";
	EOF
	apt-get -qq -c apt.conf update
	# The package of the kernel has its exact version in its name.
	[ "$1" != linux-image-amd64 ] || set -- "$(apt-cache -c apt.conf depends "$1" | sed -n 's/.*Depends: //p' | head -n 1)"
	apt-get -qq -c apt.conf download "$@"
	for package in ./*.deb; do dpkg-deb -x "$package" ..; done
	cd .. && rm -r apt
)

# nft, and all libraries that it needs.
# shellcheck disable=SC2034 # the scripts use it
NFT_PACKAGES='nftables libnftables1 libnftnl11 libmnl0 libjansson4 libgmp10 libxtables12 libedit2 libc6 libbsd0 libmd0 libtinfo6'

write_checksums() { (cd dist && sha256sum appliance[-_]* >SHA256SUMS); }
