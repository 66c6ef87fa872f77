name: gallery

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}
x-database: &database
  DB_NAME: gallery
  DB_PASSWORD: ${DB_PASSWORD:?choose a password for the database}

services:
  web:
    <<: *service
    image: local/nginx
    ports: ["8080:8080"]
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - uploads:/var/www/uploads:ro
    depends_on:
      php: {condition: service_healthy}
    healthcheck:
      <<: *check
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:8080/ping"]

  php:
    <<: *service
    image: local/php
    environment: *database
    volumes:
      - ./php-fpm.conf:/etc/php-fpm.conf:ro
      - ./public:/var/www/public:ro
      - uploads:/var/www/uploads
    depends_on:
      db: {condition: service_healthy}
    healthcheck:
      <<: *check
      test: [CMD, nc, 127.0.0.1, "9000", -e, "true"]

  db:
    <<: *service
    image: local/mariadb
    environment: *database
    volumes: ["db:/var/lib/mysql"]
    healthcheck:
      <<: *check
      test: [CMD, mariadb-admin, ping, --host, db]
    stop_grace_period: 1m

volumes:
  uploads:
  db:
