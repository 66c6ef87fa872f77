name: gitea

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

services:
  gitea:
    <<: *service
    image: local/gitea
    init: true
    environment:
      GITEA_WORK_DIR: /var/lib/gitea
      DB_PASSWORD: &password ${DB_PASSWORD:?choose a password for the database}
    ports: ["3000:3000", "2222:2222"]
    networks: [default, database]
    volumes:
      - ./gitea.ini:/etc/gitea.ini:ro
      - /etc/localtime:/etc/localtime:ro
      - data:/var/lib/gitea
    depends_on:
      db: {condition: service_healthy}
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://gitea:3000/api/healthz"]

  db:
    <<: *service
    image: local/postgres
    environment:
      DB_NAME: gitea
      DB_PASSWORD: *password
    networks: [database]
    volumes: ["db:/var/lib/postgresql"]
    healthcheck:
      <<: *check
      test: [CMD, pg_isready, --host, 127.0.0.1, --dbname, postgres]
    stop_grace_period: 1m

networks:
  database: {internal: true}

volumes:
  data:
  db:
