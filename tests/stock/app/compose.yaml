name: shop
services:
  web:
    build: .
    image: stock/web
    init: true
    restart: always
    ports: ["8080:80"]
    secrets: [password]
    # Each check costs an emulated server seconds.
    healthcheck: {test: [CMD, wget, -qO-, 127.0.0.1/cgi-bin/whoami], interval: 1m, start_period: 5m, start_interval: 5s}
    deploy:
      replicas: 2
      placement: {max_replicas_per_node: 1}
      # Both at once, so that both image stores go back.
      update_config: {parallelism: 2, failure_action: rollback}
      rollback_config: {parallelism: 2}
    x-wharfie: {ingress: {host: shop.lan, port: 80}}
  db:
    image: stock/base
    init: true
    restart: always
    ports: ["8081:80", {target: 80, published: "8082", mode: host}]
    volumes: ["data:/www/data"]
volumes:
  data: {}
secrets:
  password: {external: true}
