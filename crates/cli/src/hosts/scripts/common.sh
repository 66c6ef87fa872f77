# The start of every script. $programs has the program that was sent ("new"), the one from before the last upgrade
# ("previous"), and the time and checksum of that upgrade ("upgrade").
set -eu
umask 022
cd /
# Commands ask this host's own agent, and never start one in the background.
unset WHARFIE_SOCKET WHARFIE_STATE_DIR WHARFIE_CONFIG DOCKER_HOST DOCKER_CONTEXT
export PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH"
export LC_ALL=C NO_COLOR=1 WHARFIE_CONTEXT=default WHARFIE_START_AGENT=0
# The Debian package has other paths.
packaged=
if [ -e "$package_unit" ] && [ -e "$package_program" ]; then packaged=yes program=$package_program unit=$package_unit; fi

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# Prints nothing for a file that does not exist.
checksum() {
    [ ! -e "$1" ] || sha256sum <"$1" | cut -d ' ' -f 1
}

# Prints a command's output only if it fails. So a connection that breaks does not end the command.
quietly() {
    output=$("$@" 2>&1 </dev/null) || fail "$output"
}

# Copies a store. The target is complete at any time.
copy_store() {
    (umask 077 && cat "$1" >"$draft" && sync "$draft" && mv -f "$draft" "$2") || {
        rm -f "$draft"
        fail "cannot write $2: make room on its disk"
    }
}

# Installs a program in place of another. An agent that does not start at boot stays so.
reinstall() {
    if [ -L "$enabled_link" ]; then quietly "$1" install; else quietly "$1" install --no-enable; fi
    sync "$program"
}

discard_sent() {
    rm -f "$programs"/new "$programs"/new.*
    rmdir "$programs" 2>/dev/null || true
}

start_agent() {
    quietly systemctl daemon-reload
    quietly systemctl start wharfie
}

