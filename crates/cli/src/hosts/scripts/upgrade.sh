# Replaces the program by the one that was sent, with the checksum $wanted. Keeps the old program and its store.
finish() {
    # If the program was not replaced, there is no upgrade to undo.
    [ ! "$program" -ef "$programs/previous" ] || rm -f "$programs/previous" "$programs/upgrade"
    discard_sent
    start_agent
}

if [ "$(checksum "$program")" = "$wanted" ]; then
    # An earlier upgrade was interrupted.
    reinstall "$program"
    quietly systemctl daemon-reload
    quietly systemctl restart wharfie
    exit
fi
[ "$(checksum "$programs/new")" = "$wanted" ] || fail "another command has replaced the program that was sent"
trap finish EXIT
quietly systemctl stop wharfie
# The agent copies its store too, but only if the version number has changed.
[ ! -e "$store" ] || copy_store "$store" "$copy"
rm -f "$encrypted_copy" "$programs/previous"
ln "$program" "$programs/previous" 2>/dev/null || cp "$program" "$programs/previous"
echo "$time $wanted" >"$programs/upgrade"
reinstall "$programs/new"
