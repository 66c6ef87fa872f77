# Prints the findings of the installed program, or of the one that was sent.
[ -e "$program" ] || program=$programs/new
[ -z "$engine" ] || export DOCKER_HOST="$engine"
# The exit code is 1 if something is broken.
findings=$("$program" doctor --format json --state-dir "$state_dir") || [ -n "$findings" ]
printf '%s\n' "$findings"
