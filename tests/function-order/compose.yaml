name: usual

services:
  web:
    image: busybox
    command: [sh, -c, "nslookup db; exec httpd -f -h /etc"]
    init: true
    restart: unless-stopped
    environment: {VERSION: "${VERSION:-1}"}
    ports: ["80"]
    secrets: [password]
    configs: [greeting]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      replicas: 2
      resources: {limits: {memory: 64m}}
    x-wharfie:
      ingress: {host: usual.lan, port: 80}

  db:
    image: busybox
    command: [sleep, inf]
    init: true
    volumes: ["data:/data"]
    healthcheck: {test: [CMD, "true"], interval: 2s}

volumes:
  data:

secrets:
  password: {file: password}

configs:
  greeting: {content: hello}
