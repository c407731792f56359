# shellcheck shell=bash
# The checks of the recipes. bash ignores `set -e` in a condition, so each check ends with the command that decides.

. tests/docker/recipes.sh

WAIT_SECONDS_MAX=60

# run_steps FUNCTION...: each step continues with the state that the one before has left. The first failed command ends the test.
run_steps() {
	set -Eeuo pipefail
	trap report_failure ERR

	for step; do
		echo "== $step, at $SECONDS s"
		$step
	done
}

# The files of the sandbox end with the test, so a failure prints what is needed to understand it.
report_failure() {
	[ $BASH_SUBSHELL = 0 ] || exit 1

	echo '== the state after the failure'
	tail -n 10 /var/log/*.log || true
	iptables -S || true

	local frame
	for frame in "${!FUNCNAME[@]}"; do
		[ "${FUNCNAME[frame]}" != "$step" ] || echo "$step has failed at ${BASH_SOURCE[frame]}:${BASH_LINENO[frame - 1]}"
	done
	exit 1
}

# eventually COMMAND...: repeats a command until it succeeds, and prints its last output.
eventually() {
	local end=$((SECONDS + WAIT_SECONDS_MAX))

	until "$@" >/tmp/last 2>&1; do
		if [ $SECONDS -ge $end ]; then
			cat /tmp/last
			echo "still fails after $WAIT_SECONDS_MAX s: $*"
			return 1
		fi
		sleep 0.3
	done
	cat /tmp/last
}

# prints PATTERN COMMAND...: whether a line of the output matches, whatever the exit status.
prints() {
	"${@:2}" >/tmp/output 2>&1 || true
	grep -E -- "$1" /tmp/output || { cat /tmp/output && false; }
}

# lacks PATTERN COMMAND...: whether the command succeeds, and no line of its output matches.
lacks() { "${@:2}" >/tmp/output && ! grep -E -- "$1" /tmp/output; }

# at_terminal COMMAND [ANSWER]: runs a command line at a wide terminal. The answer is for each question, and is "n" by default.
at_terminal() {
	[ -p /tmp/keyboard ] || mkfifo /tmp/keyboard
	timeout "$WAIT_SECONDS_MAX" script --quiet --return --command "stty cols 200 rows 200 -onlcr; $1" /dev/null <>/tmp/keyboard | answer "${2:-n}"
}

# appliance discards what was typed before its question.
answer() {
	local text
	while IFS= read -r -d ']' text; do
		printf '%s]' "$text"
		[[ $text != *'[y/N' ]] || echo "$1" >/tmp/keyboard
	done
	printf '%s' "$text"
}

# follow RECIPE PATTERN [ANSWER]: runs the command of a recipe at a terminal. A change is enforced when the command ends.
follow() {
	local command
	command=$(recipe_command "$1" "$2") || return
	[[ $command != appliance* || $command = *--wait* ]] || command+=' --wait'

	echo "my-host# $command"
	at_terminal "$command" "${3:-}"
}

# reaches HOST ADDRESS[:PORT]: whether a new connection gets the page.
reaches() { on "$1" curl --silent --show-error --fail --connect-timeout 1 --max-time 30 "http://$2"; }

# is_dropped HOST ADDRESS[:PORT]: whether a new connection gets no response. A server that does not run would send a reset.
is_dropped() {
	local status=0
	reaches "$@" || status=$?
	[ $status = 28 ]
}

# after_attempt HOST ADDRESS[:PORT] COMMAND...: the node explains only repeated attempts, so `eventually` must repeat both.
after_attempt() { is_dropped "$1" "$2" && "${@:3}"; }

# Prints all rules of iptables, and its warning if it cannot read a table.
saved_rules() { { iptables-save && ip6tables-save; } 2>&1 | sed -E '/^# (Generated|Completed)/d; s/ \[[0-9:]+\]$//'; }

# has_rules FILE: whether iptables has the rules that saved_rules has printed. A restart of Docker changes their order.
has_rules() { diff <(sort "$1") <(saved_rules | sort); }
