# Saves its input as "new" if it has the checksum $wanted and runs here. Prints its version.
discard_sent
mkdir -p "$programs"
part=$programs/new.$$
trap 'rm -f "$part"; rmdir "$programs" 2>/dev/null || true' EXIT
cat >"$part" || fail "make room on the disk of $programs"
[ "$(checksum "$part")" = "$wanted" ] || fail "it arrived incomplete or damaged: run the command again"
chmod 755 "$part"
version=$("$part" version --short 2>&1) ||
    fail "it does not run there${version:+: $version}; name a static build, or one for that system, with --program FILE"
mv -f "$part" "$programs/new"
printf '%s\n' "$version"
