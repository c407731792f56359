# shellcheck shell=sh
# Takes commands from the recipes of the manual, so that the tests run what a reader would.

# recipe_command RECIPE PATTERN: prints the first command that begins with the pattern, from a block or from the text of the page.
recipe_command() {
	sed '/^<!--.*-->$/d; /^<!--/,/^-->/d' "docs/recipes/$1.md" | grep -oE -m 1 -- "$2[^\`]*" && return
	echo "docs/recipes/$1.md has no command that begins with: $2" >&2
	return 1
}
