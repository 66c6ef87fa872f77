# A container on every node. Nothing in the scenario changes this stack while the pings run.
name: pings
services:
  ping:
    image: stock/base
    init: true
    restart: always
    deploy: {mode: global}
