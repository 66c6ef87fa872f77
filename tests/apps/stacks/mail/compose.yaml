# A mail suite with a resolver of its own. Its parts know each other by fixed addresses.
name: mail

x-service: &service
  pull_policy: never
  restart: unless-stopped
x-check: &check {interval: 20s, timeout: 20s, start_period: 5m}

services:
  resolver:
    <<: *service
    image: local/dnsmasq
    command:
      - dnsmasq
      - --no-daemon
      - --no-resolv
      - --local=/#/
      - --host-record=smtp.mail.test,10.77.1.253
      - --host-record=imap.mail.test,10.77.1.250
    networks:
      default: {ipv4_address: 10.77.1.254}
    healthcheck:
      <<: *check
      test: [CMD, nslookup, -type=a, imap.mail.test, 10.77.1.254]

  smtp:
    <<: *service
    image: local/opensmtpd
    hostname: smtp.mail.test
    dns: [10.77.1.254]
    ports: ["25:25"]
    networks:
      default: {ipv4_address: 10.77.1.253}
    volumes:
      - ./smtpd.conf:/etc/smtpd.conf:ro
      - queue:/var/spool
    tmpfs: [/run]
    depends_on:
      resolver: {condition: service_healthy}
      imap: {condition: service_healthy}
    healthcheck:
      <<: *check
      test: [CMD, nc, smtp.mail.test, "25", -e, grep, -q, ^220]

  imap:
    <<: *service
    image: local/dovecot
    dns: [10.77.1.254]
    ports: ["143:143"]
    networks:
      default: {ipv4_address: 10.77.1.250}
    volumes:
      - ./dovecot.conf:/etc/dovecot/dovecot.conf:ro
      - mailboxes:/var/mail
    tmpfs: [/run]
    healthcheck:
      <<: *check
      test: [CMD, nc, 10.77.1.250, "143", -e, grep, -q, OK]

networks:
  default:
    ipam:
      config: [{subnet: 10.77.1.0/24}]

volumes:
  queue:
  mailboxes:
