# Describes the host, for `Facts::parse`. Changes nothing.
echo "os=$(uname -s)"
echo "machine=$(uname -m)"
# The class of an ELF file: 1 for 32 bits, 2 for 64.
if [ -e "$program" ]; then sample=$program; else sample=/bin/sh; fi
echo "elf_class=$(od -An -tu1 -j4 -N1 "$sample" 2>/dev/null)"
echo "host_name=$(uname -n)"
echo "sudo=${SUDO_USER:-}"
[ ! -r /etc/os-release ] || (set +u && . /etc/os-release && echo "distribution=$ID $ID_LIKE")
[ ! -d /run/systemd/system ] || echo systemd=yes
if [ -S /var/run/docker.sock ] || command -v dockerd >/dev/null; then echo docker=yes; fi
df -Pk /usr/local 2>/dev/null | sed -n '2s/.* \([0-9][0-9]*\)  *[0-9]*% .*/free_kib=\1/p'
[ ! -e "$unit" ] || echo unit=yes
echo "packaged=$packaged"
installed=$(checksum "$program")
echo "installed=$installed"
running=/proc/$(systemctl show -p MainPID --value wharfie 2>/dev/null || true)/exe
if [ "$running" -ef "$program" ]; then echo "running=$installed"; else echo "running=$(checksum "$running")"; fi
echo "previous=$(checksum "$programs/previous")"
echo "upgrade=$(cat "$programs/upgrade" 2>/dev/null)"
[ ! -e "$settings" ] || { sed 's/^/settings=/' "$settings" && echo; }
