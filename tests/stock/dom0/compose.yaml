services:
  page:
    image: stock/ping
    init: true
    ports: ["8090:80"]
