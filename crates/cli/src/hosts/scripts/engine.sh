# Runs $installation, and starts the Engine now and at every boot.
export DEBIAN_FRONTEND=noninteractive
quietly sh -c "$installation"
[ -S /var/run/docker.sock ] && [ "$installation" = true ] || quietly systemctl enable --now docker
# The socket also exists while the Engine is stopped or starting. This waits until it is ready.
if systemctl is-active --quiet docker.socket || [ "$(systemctl is-active docker)" = activating ]; then
    quietly systemctl start docker
fi
