# Installs the program that was sent. If the host has one, this completes its installation.
if [ -e "$program" ]; then quietly "$program" install; else quietly "$programs/new" install; fi
sync "$program"
discard_sent
start_agent
