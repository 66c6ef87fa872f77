# A container on every node. Nothing in the scenario changes this stack while the pings run.
name: pings
services:
  ping:
    build: {context: ., target: base}
    image: stock/ping
    init: true
    restart: always
    deploy: {mode: global}
