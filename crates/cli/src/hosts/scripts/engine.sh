# Runs $installation, and starts the Engine now and at every boot.
export DEBIAN_FRONTEND=noninteractive
quietly sh -c "$installation"
[ -S /var/run/docker.sock ] && [ "$installation" = true ] || quietly systemctl enable --now docker
