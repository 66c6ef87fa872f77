# shellcheck shell=sh
# Installs restic from the host's distribution, unless it has it.
export DEBIAN_FRONTEND=noninteractive
if command -v restic >/dev/null; then
    :
elif command -v apt-get >/dev/null; then
    quietly apt-get update
    quietly apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends restic
elif command -v dnf >/dev/null; then
    quietly dnf install -y restic
elif command -v zypper >/dev/null; then
    quietly zypper --non-interactive install restic
elif command -v pacman >/dev/null; then
    quietly pacman -S --noconfirm --needed restic
else
    echo "no known package manager: install restic as https://restic.net describes" >&2
    exit 1
fi
