# shellcheck shell=sh
# Takes commands from the recipes of the manual, so that the tests run what a reader would.

# recipe_command RECIPE PATTERN: prints the first command that begins with the pattern, from a block or from the text of the page.
recipe_command() {
	# Each step reads all of its input, because the one before it would otherwise fail for a long page.
	sed '/^<!--.*-->$/d; /^<!--/,/^-->/d' "docs/recipes/$1.md" | grep -oE -- "$2[^\`]*" | sed -n 1p | grep . && return
	echo "docs/recipes/$1.md has no command that begins with: $2" >&2
	return 1
}
