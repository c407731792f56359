# shellcheck shell=bash
# The scenes of the demo. picture.py draws some of them, and finds their first and last line by the text.

# At a terminal, the tour waits this long before each explanation, so that the user can read the output above it.
PAUSE_SECONDS=3

if [ -z "$NO_COLOR" ] && { [ -n "$CLICOLOR_FORCE" ] || { [ -t 1 ] && [ "$TERM" != dumb ]; }; }; then
	BOLD=$'\e[1m' BLUE=$'\e[1;34m' CYAN=$'\e[36m' RESET=$'\e[0m'
else
	BOLD='' BLUE='' CYAN='' RESET=''
fi

introduce() {
	say 'This demo starts two web servers (web1, web2), a database (db1) and a client
		(10.0.0.9) in network namespaces. The firewall on these hosts is real, and small
		scripts stand in for nginx, postgres and sshd. The firewall of your own machine
		does not change. Ctrl-C ends the demo at any time.'
}

tour() {
	protect_hosts
	allow_by_label
	explain_denied_connection
	revert_lock_out
}

protect_hosts() {
	heading '1. Protect the hosts'
	say 'The three hosts have joined one cluster. At first, all their ports are open,
		so the client can reach the database.'
	wait_until 'the database' on client connect db1 5432
	show client connect db1 5432

	explain 'You can manage every host from any of them. Rules refer to labels, so they also
		apply to hosts that you add later. First allow HTTP for all web servers, so that
		the site never stops.'
	show web1 appliance allow http --to role=web

	explain 'Now give each host its label, and close all ports without a rule. SSH stays
		open. With --wait, a command ends only when the hosts enforce the change.'
	show web1 appliance protect web1 web2 --label role=web --yes --wait
	pause
	show web1 appliance protect db1 --label role=db --yes --wait
}

allow_by_label() {
	heading '2. Allow by label'
	say 'One rule lets all web servers reach the database.'
	show web1 appliance allow postgresql --from role=web --to role=db --wait
	show web2 connect db1 5432
	pause
	show web1 appliance status db1
}

explain_denied_connection() {
	heading '3. See why a connection is denied'
	say 'The client is not a web server, so the database no longer answers it.'
	show_failure client connect db1 5432
	wait_until 'the record of the denied connection' is_drop_recorded

	explain 'You do not have to search a log for the reason.'
	show web1 appliance drops --address 10.0.0.9
	pause
	show_failure web1 appliance trace 10.0.0.9 db1:5432
}

revert_lock_out() {
	heading '4. Lock yourself out, and get back in'
	say 'You limit SSH to your own network, but you type 10.0.9.0 instead of 10.0.0.0.
		With --confirm, the change is a trial, which reverts unless you confirm it.'
	show web1 appliance protect db1 --ssh-from 10.0.9.0/24 --confirm 15s --detach --yes
	show_failure client connect db1 22

	say 'You are locked out, so you cannot confirm the change. You only have to wait.'
	wait_until 'the end of the trial' on client connect db1 22
	show client connect db1 22
	say 'The change has reverted by itself, and SSH works again.'

	explain 'Repeat the command with the right network.'
	show web1 appliance protect db1 --ssh-from 10.0.0.0/24 --yes --wait
}

is_drop_recorded() { [[ $(on web1 appliance drops --address 10.0.0.9 --output json) == *5432* ]]; }

# show HOST COMMAND...: prints a command with a prompt, and runs it. In a pipe, the output is still the view for a terminal.
show() {
	printf '\n%s%s#%s %s%s%s\n' "$CYAN" "$1" "$RESET" "$BOLD" "${*:2}" "$RESET"
	APPLIANCE_OUTPUT=pretty COLUMNS=80 on "$@" </dev/null 2>&1
}

# show_failure HOST COMMAND...: the demo ends if a connection passes that the text calls denied.
show_failure() {
	if show "$@"; then fail "this command must fail: ${*:2}"; fi
}

heading() {
	pause
	printf '\n%s%s%s\n' "$BLUE" "$1" "$RESET"
}

explain() {
	pause
	say "$1"
}

# The tabs in a text only indent the source.
say() { printf '\n%s\n' "${1//$'\t'/}"; }

pause() { if is_interactive; then sleep $PAUSE_SECONDS; fi; }

is_interactive() { [ -t 0 ] && [ -t 1 ]; }
