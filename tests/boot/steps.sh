# shellcheck shell=sh disable=SC2154 # machines.sh sets $work
# What the tests of the packages do on the machines of machines.sh.

# shellcheck disable=SC2034 # the scripts use it
INSTALL='DEBIAN_FRONTEND=noninteractive apt-get install -qq --allow-downgrades'

endpoint() { echo "{apiVersion: projectcalico.org/v3, kind: HostEndpoint, metadata: {name: vm$1}, spec: {node: vm$1, interfaceName: '*'}}"; }

# policy NAME PORT
policy() {
	echo "--- {apiVersion: projectcalico.org/v3, kind: GlobalNetworkPolicy, metadata: {name: $1}, spec: {selector: all(),
		ingress: [{action: Allow, protocol: TCP, destination: {ports: [$2]}}], egress: [{action: Allow}]}}" | tr -d '\t\n'
	echo
}

# follows N CTL: the machine enforces two changes of policy.
follows() {
	policy web 8080 >"$work/web.yaml"
	copy "$1" "$work/web.yaml" /run/web.yaml
	eventually on "$1" "$2 apply -f - --wait </run/web.yaml"
	answers "$1" 8080 || fail "vm$1 does not enforce a new policy"
	# The store writes in the background, so a node can still restart shortly after its full disk has got space again.
	eventually on "$1" "$2 delete gnp web --skip-not-exists --wait"
	! answers "$1" 8080 || fail "vm$1 still enforces a deleted policy"
}

# documented N PATTERN [PAGE]: runs the block of a page that contains the pattern.
documented() {
	page=${3:-docs/start/installation.md}
	awk -v pattern="$2" '/^```/ {if (block ~ pattern) printf "%s", block; block = ""; inside = !inside; next} inside {block = block $0 "\n"}' \
		"$page" >"$work/commands"
	[ -s "$work/commands" ] || fail "$page has no block with $2"
	on "$1" 'cat >commands && sh -e commands' <"$work/commands" >/dev/null
}

# run_steps FUNCTION...: each step continues with the state that the one before has left. STEPS=N runs only the first N steps.
run_steps() {
	steps=0
	for name; do
		step "$name"
		$name
		steps=$((steps + 1))
		[ $steps != "${STEPS:-}" ] || break
	done
	step "$steps steps have passed"
}
